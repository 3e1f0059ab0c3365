package frontend

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

const (
	// The members are asked for their ports again after completeFor, or after incompleteFor if one was not ready.
	completeFor   = 10 * time.Second
	incompleteFor = time.Second
	// portTimeout is how long a member has to answer.
	portTimeout = time.Second
)

// An Endpoint is where a member listens.
type Endpoint struct {
	Node dc.NodeID
	Host string
	Port int
}

// endpoints caches the ports of the members. Nothing is asked while nobody calls [Frontend.Endpoints].
type endpoints struct {
	asking chan struct{} // holds a token while the members are asked
	known  atomic.Pointer[ports]
}

// ports are the answers to one round of questions. They are replaced, never changed.
type ports struct {
	revision uint64
	at       time.Time
	byNode   map[dc.NodeID]int // 0 for a member that does not listen; those that were down are missing
	complete bool
}

// Endpoints lists by node the members that listen and are not known to be down. It mostly answers from a cache.
func (f *Frontend) Endpoints(ctx context.Context) (list []Endpoint, _ error) {
	members := slices.DeleteFunc(fullMembers(f.env), func(m tree.Member) bool { return m.Down && m.ID != f.env.Node })
	own := f.state.Load()
	known := f.endpoints.known.Load()
	if !known.holds(own.Revision, members) {
		select {
		case f.endpoints.asking <- struct{}{}:
			defer func() { <-f.endpoints.asking }()
		case <-ctx.Done():
			return nil, dc.Wrap(ctx.Err(), "find endpoints", f.name)
		}
		if known = f.endpoints.known.Load(); !known.holds(own.Revision, members) {
			if known = f.askPorts(ctx, own.Revision, members, known); ctx.Err() != nil {
				return nil, dc.Wrap(ctx.Err(), "find endpoints", f.name)
			}
			f.endpoints.known.Store(known)
		}
	}
	for _, m := range members {
		if port := known.byNode[m.ID]; port != 0 {
			list = append(list, Endpoint{Node: m.ID, Host: hostOf(m.Address), Port: port})
		}
	}
	return list, nil
}

// holds tells whether p, which may be nil, is recent and knows all members.
func (p *ports) holds(revision uint64, members []tree.Member) bool {
	if p == nil || p.revision != revision {
		return false
	}
	age := time.Since(p.at)
	return (age < incompleteFor || p.complete && age < completeFor) && !slices.ContainsFunc(members,
		func(m tree.Member) bool { _, asked := p.byNode[m.ID]; return !asked })
}

// askPorts keeps the earlier port of a member that is slow to answer, so that clients do not move away from it.
func (f *Frontend) askPorts(ctx context.Context, revision uint64, members []tree.Member, earlier *ports) *ports {
	answers, missing := askListeners(dc.WithPrincipal(ctx, dc.System(f.env.Node)), f.env, f.name, members, portTimeout)
	p := &ports{revision: revision, at: time.Now(), byNode: map[dc.NodeID]int{}, complete: len(missing) == 0}
	for _, a := range answers {
		p.byNode[a.Node.ID] = int(a.Reply.Port)
		p.complete = p.complete && a.Reply.Port != 0 && a.Reply.Revision == revision
	}
	for _, m := range missing {
		if p.byNode[m.Node.ID] = 0; earlier != nil && earlier.revision == revision {
			p.byNode[m.Node.ID] = earlier.byNode[m.Node.ID]
		}
	}
	return p
}

func fullMembers(env *tree.Env) []tree.Member {
	return slices.DeleteFunc(slices.Clone(env.Directory.Members()), func(m tree.Member) bool { return m.Worker })
}

func askListeners(ctx context.Context, env *tree.Env, protocol string, nodes []tree.Member, timeout time.Duration) (
	[]tree.Answer[dcpb.ListenerState], []tree.Missing,
) {
	if len(nodes) == 0 { // a call without nodes goes to all
		return nil, nil
	}
	return tree.Gather[dcpb.ListenerState](ctx, env.Fanout, tree.Call{
		Method: dcpb.Listeners_State_FullMethodName, Request: &dcpb.ListenerRequest{Protocol: protocol},
		Nodes: nodes, Timeout: timeout,
	})
}
