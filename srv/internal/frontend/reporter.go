package frontend

import (
	"context"
	"net"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/auth/authclient"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// A Reporter gives the content of /dc/auth/protocols, on any node.
type Reporter struct {
	*authclient.Client
	env *tree.Env
}

// NewReporter makes a Reporter.
func NewReporter(env *tree.Env) Reporter { return Reporter{newAuthClient(env), env} }

// Status compares the settings of a protocol with what the full members do. It speaks for the caller of ctx.
func (r Reporter) Status(ctx context.Context, name string) (account.ProtocolStatus, error) {
	p, err := r.Protocol(ctx, name)
	s := account.ProtocolStatus{On: p.On, Endpoints: []string{}, Nodes: []account.Listener{}}
	if err != nil || p.Revision == 0 {
		return s, err
	}
	if p.On {
		s.Listen, s.AnonymousProblem = p.Listen, p.AnonymousProblem
	}
	members, byNode := fullMembers(r.env), map[dc.NodeID]account.Listener{}
	up := slices.DeleteFunc(slices.Clone(members), func(m tree.Member) bool { return m.Down })
	answers, missing := askListeners(ctx, r.env, name, up, tree.NodeTimeout)
	for _, a := range answers {
		byNode[a.Node.ID] = describe(p, a.Node, a.Reply)
	}
	for _, m := range missing {
		byNode[m.Node.ID] = account.Listener{State: account.ListenerPending, Problem: m.Err.Error()}
	}
	for _, m := range members {
		l := byNode[m.ID]
		if l.Node, l.Problem = m.Name, strings.ReplaceAll(l.Problem, "\n", " "); m.Down {
			l.State = account.ListenerDown
		}
		if s.Nodes = append(s.Nodes, l); l.State == account.ListenerReady {
			s.Endpoints = append(s.Endpoints, l.Endpoint)
		}
	}
	return s, nil
}

func describe(p account.Protocol, node tree.Member, state *dcpb.ListenerState) account.Listener {
	switch {
	case !p.On && state.Port == 0:
		return account.Listener{State: account.ListenerOff}
	case !p.On || state.Revision != p.Revision:
		return account.Listener{State: account.ListenerPending, Problem: state.Problem}
	case state.Port == 0:
		return account.Listener{State: account.ListenerFailed, Problem: state.Problem}
	}
	endpoint := net.JoinHostPort(hostOf(node.Address), strconv.Itoa(int(state.Port)))
	return account.Listener{State: account.ListenerReady, Endpoint: endpoint}
}
