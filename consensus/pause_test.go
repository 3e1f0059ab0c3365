package consensus

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"missingos/srv/dc"
)

// patient keeps a leader in office on a slow machine.
var patient = Timing{Heartbeat: 2 * time.Second, Commit: 50 * time.Millisecond}

func TestTheMarkerOfAPauseComesBeforeWhatWasHeldBack(t *testing.T) {
	c := newCluster(t, 1, patient)
	c.propose("before")
	_, m := c.leader()
	p, err := m.group.Pause(t.Context(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Resume()
	held := &proposal{cmd: []byte("held"), done: make(chan outcome, 1)}
	if err := m.group.prop.add(t.Context(), held); err != nil {
		t.Fatal(err)
	}
	if _, err := m.group.mark(t.Context()); err != nil { // gives the proposer time to go wrong
		t.Fatal(err)
	}
	if got := m.machine.commands(); !slices.Equal(got, []string{"before"}) {
		t.Errorf("applied during the pause: %q", got)
	}
	marker, err := p.Mark(t.Context())
	if o := <-held.done; err != nil || o.err != nil || o.index != marker+1 {
		t.Errorf("the marker is entry %d (%v), the held command entry %d (%v)", marker, err, o.index, o.err)
	}
}

func TestAPauseEndsByItselfAndThenMarksNothing(t *testing.T) {
	c := newCluster(t, 1, patient)
	_, m := c.leader()
	p, err := m.group.Pause(t.Context(), 10*time.Millisecond)
	if err != nil {
		t.Fatal(err)
	}
	c.propose("after")
	if _, err := p.Mark(t.Context()); !errors.Is(err, dc.Again) {
		t.Errorf("Mark after the limit: %v", err)
	}
	p.Resume()
	c.propose("and again")
}

func TestAPauseMarksNothingAfterAnotherLeaderHasCommitted(t *testing.T) {
	c := newCluster(t, 3, fast)
	var first dc.NodeID
	var p *Pause
	eventually(t, func() bool {
		var m *member
		first, m = c.leader()
		p, _ = m.group.Pause(t.Context(), time.Hour)
		return p != nil
	})
	defer p.Resume()
	elect := func(n dc.NodeID) {
		eventually(t, func() bool {
			if now, m := c.leader(); now != n {
				_ = m.group.answer(m.group.raft.LeadershipTransferToServer(serverID(n), serverAddress(n)))
			}
			return c.nodes[n].group.IsLeader()
		})
	}
	elect(first%3 + 1)
	c.propose("under another leader")
	elect(first)
	if index, err := p.Mark(t.Context()); err == nil {
		t.Errorf("entry %d is a marker, although a command came before it during the pause", index)
	}
}

func TestAHeldBackCommandIsRefusedOnceItsLeaderStateHasEnded(t *testing.T) {
	c := newCluster(t, 1, patient)
	_, m := c.leader()
	p, err := m.group.Pause(t.Context(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	time.AfterFunc(10*time.Millisecond, func() { close(ended); p.Resume() })
	if _, err := m.group.ProposeUntil(t.Context(), []byte("held"), ended); !errors.Is(err, dc.NotLeader) {
		t.Errorf("the held command: %v", err)
	}
	c.propose("after")
	if got := m.machine.commands(); !slices.Equal(got, []string{"after"}) {
		t.Errorf("applied: %q", got)
	}
}

func TestANewLeaderServesNothingDuringLeadAfter(t *testing.T) {
	host := NewHost(HostConfig{Node: 1, LogDir: t.TempDir(), Timing: fast, Fatal: func(err error) { t.Error(err) }})
	defer host.Close(t.Context())
	g, err := host.Open(GroupConfig{
		ID: 1, Dir: t.TempDir(), Machine: &journal{}, Bootstrap: []dc.NodeID{1}, LeadAfter: time.Hour,
		Lead: func(context.Context) { t.Error("Lead has begun") },
	})
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, func() bool { return g.raft.Barrier(0).Error() == nil })
	_ = g.raft.Barrier(0).Error() // the group's own would be done by now
	_, err = g.Propose(t.Context(), []byte("x"))
	if read := g.ReadBarrier(t.Context()); !errors.Is(err, dc.NotLeader) || !errors.Is(read, dc.NotLeader) {
		t.Errorf("a command: %v; a read: %v", err, read)
	}
}
