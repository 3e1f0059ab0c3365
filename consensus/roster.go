package consensus

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"missingos/consensus/transport"
	"missingos/srv/dc"
)

var _ transport.Roster = replica{}

// Standing implements transport.Roster.
func (r replica) Standing(ctx context.Context, n dc.NodeID) (transport.Standing, error) {
	g := r.g
	if mapped := g.host.cfg.Mapped; mapped == nil || mapped(g.cfg.ID, n) {
		return transport.Named, nil
	}
	if err := g.awaitStart(ctx); err != nil {
		return transport.Outsider, err
	}
	// A leaving member is in the applied configuration until its removal is committed, which may never happen.
	if names(g.raft.GetConfiguration().Configuration(), n) || names(g.fsm.conf.Load().Configuration, n) {
		return transport.Named, nil
	}
	// The time counts, and not only the leader's name: a replica that cannot stand for election may keep that for ever.
	switch leader, _ := g.Leader(); {
	case leader == 0:
		return transport.Unknown, nil
	case leader == n:
		return transport.Followed, nil
	case leader == g.host.cfg.Node || time.Since(g.lastHeard()) < g.host.cfg.Timing.Election:
		return transport.Outsider, nil
	}
	return transport.Unknown, nil
}

func names(c raft.Configuration, n dc.NodeID) bool {
	return slices.ContainsFunc(c.Servers, func(s raft.Server) bool { return nodeOf(s.ID) == n })
}
