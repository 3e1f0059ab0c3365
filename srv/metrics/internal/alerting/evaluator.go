package alerting

import (
	"context"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

// nodeCost is how much each node of a large cluster lengthens the time between two looks at the built-in alerts.
const nodeCost = 10 * time.Millisecond

// A peer is what another candidate had at its last answer.
type peer struct{ config, state int64 }

// standBy returns true when this node is to take over, and false when ctx ends.
func (s *Service) standBy(ctx context.Context) bool {
	for wait, candidate := time.Duration(0), true; pause(ctx, wait, s.wakeSync); wait = s.tick / 2 {
		was := candidate
		candidate = s.isCandidate()
		s.mu.Lock()
		idle := s.config.ChangedMs == 0 || time.Since(s.heard) < s.tick*3/2
		if candidate && !was { // nobody has told it of changes
			s.doubtLocked()
		}
		s.mu.Unlock()
		if candidate && !idle && !slices.ContainsFunc(s.exchange(ctx), s.precedes) {
			return ctx.Err() == nil
		}
	}
	return false
}

// precedes tells whether a node that has answered evaluates, or is the one to take over.
func (s *Service) precedes(a tree.Answer[dcpb.AlertingSyncReply]) bool {
	return a.Reply.Evaluating || a.Reply.Candidate && a.Node.ID < s.env.Node
}

// lead does the evaluator's work until another node does, or ctx ends. The rules have a loop of their own.
func (s *Service) lead(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	var work sync.WaitGroup
	s.mu.Lock()
	s.stepDown, s.ledger.author = cancel, uint64(s.env.Node)
	s.ledger.stamp()
	s.mu.Unlock()
	s.env.Log.Info("this node evaluates rules and sends alerts")
	work.Go(func() { s.watchBuiltIn(ctx) })
	senders := map[string]*sender{}
	for wait := time.Duration(0); pause(ctx, wait, s.wakeSync) && s.isCandidate(); wait = s.tick {
		s.exchange(ctx) // first, so that a successor knows of every alert that was sent
		s.runSenders(ctx, senders, &work)
	}
	cancel()
	work.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stepDown = nil
	clear(s.failures)
}

// yieldLocked makes way for another evaluator.
func (s *Service) yieldLocked() {
	if s.stepDown != nil {
		s.stepDown()
		s.stepDown, s.heard = nil, time.Now()
		s.ledger.stamp() // or, after a quiet day, its alerts would be too old to hand over
	}
}

// exchange sends the other candidates what they lack, takes what this node lacks, and returns their answers.
func (s *Service) exchange(ctx context.Context) []tree.Answer[dcpb.AlertingSyncReply] {
	others := slices.DeleteFunc(s.candidates(), s.isSelf)
	req := s.syncRequest(others)
	var answers []tree.Answer[dcpb.AlertingSyncReply]
	if len(others) > 0 {
		call := tree.Call{Method: dcpb.Alerting_Sync_FullMethodName, Request: req, Nodes: others}
		answers, _ = tree.Gather[dcpb.AlertingSyncReply](s.store.asDaemon(ctx), s.env.Fanout, call)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.peers)
	before := s.ledger.changed
	for _, a := range answers {
		r := a.Reply
		s.peers[a.Node.ID] = peer{r.ConfigMs, r.StateMs}
		s.adoptLocked(r.Config)
		s.ledger.merge(r.Unknown)
		switch {
		case r.Evaluating && req.Evaluating:
			s.yieldLocked()
		case r.State.GetChangedMs() > s.ledger.changed && s.stepDown == nil:
			s.ledger.merge(s.ledger.replace(r.State))
		case req.Evaluating && req.State == nil && r.StateMs != req.StateMs: // it has just come back
			chans.Wake(s.wakeSync)
		}
	}
	if s.ledger.changed != before {
		chans.Wake(s.wakeSave)
	}
	return answers
}

// syncRequest has the configuration and the state if a node that answered last time lacks them.
func (s *Service) syncRequest(others []tree.Member) *dcpb.AlertingSyncRequest {
	s.mu.Lock()
	defer s.mu.Unlock()
	req := &dcpb.AlertingSyncRequest{
		From: uint64(s.env.Node), Evaluating: s.stepDown != nil,
		ConfigMs: s.config.ChangedMs, StateMs: s.ledger.changed,
	}
	for _, m := range others {
		p, answered := s.peers[m.ID]
		if answered && p.config < req.ConfigMs {
			req.Config = s.config
		}
		if answered && p.state != req.StateMs && req.Evaluating && req.State == nil {
			req.State = s.stateLocked()
		}
	}
	return req
}

// Sync implements dcpb.AlertingServer. Of two evaluators, the one with the lower id stays.
func (v server) Sync(_ context.Context, req *dcpb.AlertingSyncRequest) (*dcpb.AlertingSyncReply, error) {
	if who := rpc.Principal(req.Header); !who.Daemon() || who.Node == 0 {
		return nil, dc.Errorf(dc.Denied, "sync alerts", "", "this is for the daemons of full members")
	}
	s := v.s
	reply := &dcpb.AlertingSyncReply{Candidate: s.isCandidate()}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.adoptLocked(req.Config); s.config.ChangedMs > req.ConfigMs {
		reply.Config = s.config
	}
	if req.Evaluating && dc.NodeID(req.From) < s.env.Node {
		s.yieldLocked()
	}
	switch reply.Evaluating = s.stepDown != nil; {
	case reply.Evaluating:
	case req.Evaluating:
		if s.heard = time.Now(); req.State != nil {
			reply.Unknown = s.ledger.replace(req.State)
			chans.Wake(s.wakeSave)
		}
	case s.ledger.changed > req.StateMs:
		reply.State = s.stateLocked()
	}
	reply.ConfigMs, reply.StateMs = s.config.ChangedMs, s.ledger.changed
	return reply, nil
}

// watchBuiltIn follows the built-in alerts while there are receivers. One fires when two looks in a row have found it,
// and ends when two have not, so a late answer or a change of a leader notifies nobody.
func (s *Service) watchBuiltIn(ctx context.Context) {
	mayEnd := false // an alert at this look, which must therefore not rest on old samples
	for wait := time.Duration(0); retry.Sleep(ctx, wait); {
		f := finding{
			owner: Owner{Admin: true}, at: s.env.Now(), hold: s.tick / 2, keepFiringFor: s.tick / 2,
			unknown: func(*dcpb.AlertingAlert) bool { return false },
		}
		began := time.Now()
		if len(s.receivers()) > 0 {
			f.found, f.unknown = s.cfg.BuiltIn(ctx, mayEnd)
		}
		if receivers := s.receivers(); ctx.Err() == nil {
			s.edit(func(l *ledger) {
				open := l.apply(f, receivers)
				mayEnd = slices.ContainsFunc(open, func(a *dcpb.AlertingAlert) bool { return a.AbsentMs != 0 })
				l.sweep(receivers)
			})
		}
		wait = max(max(s.tick, time.Duration(len(s.env.Map().GetNodes()))*nodeCost)-time.Since(began), s.tick/2)
	}
}
