package meta

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/noderef"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage/command"
)

const (
	// confirmWithin is how long one call waits for the next heartbeats. It is less than a client gives one attempt.
	confirmWithin = 2 * time.Second
	confirmEvery  = 100 * time.Millisecond
)

// RemoveNode takes a node out for ever. Unless forced, it fails with dc.Busy if that would cost a majority or a last
// copy, and with dc.Again while that is not known yet. The next call then goes on where this one has stopped.
func (s *Service) RemoveNode(ctx context.Context, req *dcpb.MetaRemoveNodeRequest) (*dcpb.MetaRemoveNodeReply, error) {
	const op = "remove node"
	t, err := s.admitAdmin(op, req.Header, "nodes/"+noderef.Bare(req.Node))
	if err != nil {
		return nil, err
	}
	// Two removals that are safe one at a time need not be so together.
	select {
	case t.removing <- struct{}{}:
		defer func() { <-t.removing }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	v, err := s.currentView(ctx, t)
	if err != nil {
		return nil, err
	}
	n, err := v.findNode(req.Node)
	if err != nil {
		return nil, err
	}
	gone := n.removed || t.removed != nil && t.removed(n.id)
	last := n.member() && v.fullMembers() == 1 // the state machine refuses that
	if !req.Force && !gone && !last {
		if err := s.prepareRemoval(ctx, t, v, n); err != nil {
			return nil, dc.Wrap(err, op, n.name)
		}
		if n.up && s.cfg.BeforeRemoval != nil {
			if err := s.cfg.BeforeRemoval(ctx, n.id, rpc.Principal(req.Header)); err != nil {
				return nil, dc.Wrap(err, op, n.name)
			}
		}
	}
	if !gone && !last {
		s.cfg.HandOver(ctx, n.id)
	}
	// The next removal must see the outcome, also if this caller gives up.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), proposeTimeout)
	defer cancel()
	res, err := t.do(ctx, rpc.RequestID(req.Header), &command.MetaCommand{
		Op: &command.MetaCommand_RemoveNode{RemoveNode: &command.MetaRemoveNode{Node: uint64(n.id)}},
	})
	if err != nil {
		return nil, err
	}
	s.cfg.Log.Info("node removed", "node", uint64(n.id), "name", n.name, "forced", req.Force)
	t.wake()
	return &dcpb.MetaRemoveNodeReply{Node: mapNode(res.Node)}, nil
}

// prepareRemoval returns nil once the cluster can do without n.
func (s *Service) prepareRemoval(ctx context.Context, t *term, v *view, n viewNode) error {
	if n.worker {
		return s.cfg.LastCopies(ctx, Removal{Node: n.id, Name: n.name, Worker: true})
	}
	began := time.Now()
	if _, err := t.checkMajorities(v, n, time.Time{}); err != nil {
		return err
	}
	if err := s.cfg.LastCopies(ctx, v.removal(n)); err != nil {
		return err
	}
	// A node that has died a moment ago still counts as up, so only heartbeats after the request are proof.
	for {
		v, err := s.currentView(ctx, t)
		if err != nil {
			return err
		}
		pairs, err := t.checkMajorities(v, n, began)
		switch {
		case err == nil && len(pairs) > 0:
			return s.withdraw(ctx, t, n, pairs)
		case err == nil:
			return s.cfg.LastCopies(ctx, v.removal(n)) // for what was stored meanwhile
		case !errors.Is(err, dc.Again) || time.Since(began) > confirmWithin || !retry.Sleep(ctx, confirmEvery):
			return err
		}
	}
}

// A Removal is a node that is about to be removed.
type Removal struct {
	Node     dc.NodeID
	Name     string
	Worker   bool
	Unusable []dc.NodeID // the full members that are down or removed, in order; Node may be one
}

func (v *view) removal(n viewNode) Removal {
	r := Removal{Node: n.id, Name: n.name}
	for _, other := range v.nodes {
		if !other.worker && (other.removed || !other.up) {
			r.Unusable = append(r.Unusable, other.id)
		}
	}
	return r
}

// checkMajorities fails unless every group keeps a majority without n, among the nodes that were heard after a time.
// It returns the healthy groups of two voters, which do so only if n leaves them first.
func (t *term) checkMajorities(v *view, n viewNode, after time.Time) (pairs []viewGroup, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, other := range v.nodes {
		if other.member() && !other.up && t.silentLocked(other.id) < downAfter {
			return nil, dc.Errorf(dc.Again, "", "", "waiting to hear from %s", other.name)
		}
	}
	for _, g := range v.groups {
		voters, working := t.votersLocked(v, g.id)
		heard := slices.DeleteFunc(slices.Clone(working), func(id dc.NodeID) bool {
			return t.beats[id].at.Before(after)
		})
		switch {
		case keepsMajority(g, n.id, voters, heard):
		case !n.up && slices.Contains(heard, g.leader) && !slices.Contains(voters, n.id): // it has died while joining
		case g.settled && len(voters) == 2 && len(without(heard, n.id)) == 1:
			pairs = append(pairs, g)
		default:
			if err = v.explainMajority(g, n, voters, working); !errors.Is(err, dc.Again) {
				return nil, err
			}
		}
	}
	return pairs, err
}

// keepsMajority tells whether a group goes on without node n. The report of its voters may be a second old, so that
// must hold at both ends of a change that is under way: n may just have become a voter, and others may just have left.
func keepsMajority(g viewGroup, n dc.NodeID, voters, working []dc.NodeID) bool {
	if len(voters) == 0 {
		return false
	}
	if !slices.Contains(voters, n) && !slices.Contains(g.desired, n) {
		return true
	}
	voters, working = without(voters, n), without(working, n)
	failed := 1 + len(voters) - len(working)
	staying := 0
	for _, id := range g.desired {
		joining := id != n && !slices.Contains(voters, id) // no voter leaves before these have caught up
		staying += btoi(joining || slices.Contains(working, id))
	}
	return min(len(working), staying) > failed
}

// explainMajority says why a group cannot do without n: with dc.Again if that should pass by itself.
func (v *view) explainMajority(g viewGroup, n viewNode, voters, working []dc.NodeID) error {
	if len(voters) == 0 {
		down := slices.DeleteFunc(slices.Clone(g.desired), func(id dc.NodeID) bool { return v.node(id).up })
		if 2*len(down) < len(g.desired) {
			return dc.Errorf(dc.Again, "", "", "waiting for group %s to have a leader", g.name)
		}
		return dc.Errorf(dc.Busy, "", "", "group %s has no majority, and a removed node cannot return to it: bring "+
			"back %s, or run `dcd recover` if that is impossible", g.name, v.names(down))
	}
	failed := slices.DeleteFunc(without(voters, n.id), func(id dc.NodeID) bool {
		return slices.Contains(working, id) || v.node(id).removed
	})
	switch {
	case slices.ContainsFunc(failed, func(id dc.NodeID) bool { return !v.node(id).up }):
		return dc.Errorf(dc.Busy, "", "", "group %s would lose its majority, because it already lacks %s: first "+
			"bring back or remove the nodes that are down (see `dcctl status`)", g.name, v.names(failed))
	case slices.ContainsFunc(failed, func(id dc.NodeID) bool { return v.node(id).full }):
		return dc.Errorf(dc.Busy, "", "", "group %s would have no majority that can write: first make space on %s",
			g.name, v.names(failed))
	case len(failed) > 0:
		return dc.Errorf(dc.Again, "", "", "group %s would lose its majority until %s has caught up and can be "+
			"reached (see `dcctl status`)", g.name, v.names(failed))
	case !g.settled:
		return dc.Errorf(dc.Again, "", "", "waiting for the change of group %s (see `dcctl group ls`)", g.name)
	case len(voters) == 1:
		return dc.Errorf(dc.Busy, "", "", "it has the only replica of group %s: first add, start or undrain another "+
			"node", g.name)
	}
	return dc.Errorf(dc.Again, "", "", "waiting to hear from the nodes of group %s", g.name)
}

// withdraw has a running node leave groups of two voters, which need its vote for that. The drain keeps the controller
// from putting it back.
func (s *Service) withdraw(ctx context.Context, t *term, n viewNode, pairs []viewGroup) error {
	_, err := t.do(ctx, t.replica.NewID(), &command.MetaCommand{
		Op: &command.MetaCommand_SetNode{SetNode: &command.MetaSetNode{Node: uint64(n.id), Drain: new(true)}},
	})
	if err != nil {
		return err
	}
	for _, g := range pairs {
		err := s.change(ctx, t, placement{g.id, g.version, without(g.desired, n.id)})
		if err != nil && !errors.Is(err, dc.Conflict) {
			return err
		}
	}
	return dc.Errorf(dc.Again, "", "", "it is leaving its groups first")
}

// leaveAtOnce is how many decommissioned nodes one round of the controller removes. They are prepared in parallel, so
// the round waits for only one call of Config.BeforeRemoval.
const leaveAtOnce = 256

// readyToLeave returns nodes that are to be decommissioned, hold nothing any more, and have copied their last lines.
func (s *Service) readyToLeave(ctx context.Context, t *term, v *view) []dc.NodeID {
	ready := make([]dc.NodeID, leaveAtOnce)
	var preparing sync.WaitGroup
	count := 0
	for _, n := range v.nodes {
		if !n.decommission || n.removed || count == leaveAtOnce {
			continue
		}
		t.mu.Lock()
		left := t.leftLocked(n.id, v.groups)
		t.mu.Unlock()
		if len(left) > 0 {
			continue
		}
		slot := &ready[count]
		count++
		preparing.Go(func() {
			if !n.up || s.cfg.BeforeRemoval == nil || s.cfg.BeforeRemoval(ctx, n.id, dc.System(s.cfg.Node)) == nil {
				*slot = n.id
			}
		})
	}
	preparing.Wait()
	return slices.DeleteFunc(ready, func(n dc.NodeID) bool { return n == 0 })
}
