package data

import (
	"context"
	"math"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// The leader says that a lock is held only after the holder's node has confirmed it. SQLite and LMDB conclude from that
// answer that their shared memory is up to date. See docs/design/locks.md#dead-holders.

const (
	probeTimeout = time.Second           // the asking node makes no other request about the file meanwhile
	probePoll    = 10 * time.Millisecond // a node that has released its last lock answers no probe
)

// A lockProbe asks a session whether one of its live processes is in the way of a lock.
type lockProbe struct {
	question *dcpb.DataLockProbe
	held     chan bool // has space for the answer
}

// confirmHolder tells whether the process that has held was alive at some time after q arrived.
func (l *locks) confirmHolder(ctx context.Context, held file.Lock, asker dc.NodeID, q *dcpb.DataLockRequest) bool {
	if held.Session == q.Session {
		return true // a node checks its own processes
	}
	l.mu.Lock()
	s := l.sessions[held.Session]
	l.probes++
	question := &dcpb.DataLockProbe{Number: l.probes, Wanted: q.Lock, Waited: q.Waited}
	l.mu.Unlock()
	if s == nil {
		return false
	}
	// Nobody can answer during a planned restart. An exclusive lock only tells its rival to try again later.
	if held.Exclusive && s.node != asker && s.expectedBack() {
		return true
	}
	if !q.Repeats {
		question.Waited = math.MaxInt64
	}
	p := &lockProbe{question, make(chan bool, 1)}
	s.addProbe(p)
	defer s.removeProbe(p)
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for {
		select {
		case answer := <-p.held:
			return answer
		case <-ctx.Done():
			return false
		case <-time.After(probePoll):
		}
		if now, _ := l.table.Conflict(lockFrom(q.Lock, q.Session)); now.Session != s.id {
			return false
		}
	}
}

// unconfirmed has the mount ask again.
func unconfirmed(q *dcpb.DataLockRequest, epoch uint64) (*dcpb.DataLockReply, error) {
	if q.Repeats {
		return &dcpb.DataLockReply{Epoch: epoch, Unconfirmed: true}, nil
	}
	return nil, dc.Errorf(dc.Unavailable, "lock", file.Ino(q.Lock.GetIno()).String(),
		"the node that holds the lock has not confirmed that its holder is alive")
}

// expectedBack tells that the session's daemon has completed a planned stop, and its tasks still have their lease.
func (s *lockSession) expectedBack() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mode == modeSuspended && time.Since(s.stopping) < dc.JobRestartLease
}

func (s *lockSession) addProbe(p *lockProbe) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.probes[p.question.Number] = p
	chans.Wake(s.probed)
}

func (s *lockSession) removeProbe(p *lockProbe) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.probes, p.question.Number)
}

// openProbes returns those without an answer.
func (s *lockSession) openProbes() (all []*dcpb.DataLockProbe) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.probes {
		all = append(all, p.question)
	}
	return all
}

// answerProbes takes in the answers that q carries.
func (s *lockSession) answerProbes(q *dcpb.DataLockRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, number := range slices.Concat(q.Confirmed, q.Denied) {
		if p := s.probes[number]; p != nil {
			p.held <- i < len(q.Confirmed)
			delete(s.probes, number)
		}
	}
}

// confirmAllLocked takes a renewal for the answer of a node of 0.13 or earlier, which knows no probes.
func (s *lockSession) confirmAllLocked() {
	for _, p := range s.probes {
		p.held <- true
	}
	clear(s.probes)
}
