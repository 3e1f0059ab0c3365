package consensus

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"missingos/consensus/logstore"
	"missingos/consensus/logstore/simdisk"
	"missingos/consensus/transport"
	"missingos/srv/dc"
)

// beat gives m a heartbeat of n2, and tells whether it was accepted in time.
func (c *cluster) beat(m *member, term uint64) bool {
	c.t.Helper()
	reply, err := c.client(m).Beat(c.t.Context(), &transport.BeatRequest{From: 2, Groups: []uint64{uint64(testGroup)}, Terms: []uint64{term}})
	if err != nil {
		c.t.Fatal(err)
	}
	return reply.Slots[0].GetReply().GetSuccess()
}

func (c *cluster) client(m *member) transport.RaftClient {
	c.t.Helper()
	cc, err := c.dial(m, m.host.cfg.Node)
	if err != nil {
		c.t.Fatal(err)
	}
	return transport.NewRaftClient(cc)
}

// The successor writes another entry at the same index in the same term, and Raft takes two such entries for equal.
func TestADeposedLeaderWritesNothingInItsSuccessorsTerm(t *testing.T) {
	c := newCluster(t, 1, Timing{Heartbeat: time.Hour}) // no timer wakes the leader's loop, which would let it see that it is deposed
	_, m := c.leader()
	g := m.group
	next := g.raft.CurrentTerm() + 1
	eventually(t, func() bool { return c.beat(m, next) })
	if err := g.answer(g.raft.Barrier(0)); err == nil { // as a proposal that was on its way
		t.Error("a deposed leader committed an entry")
	}
	var last raft.Log
	if err := g.store.GetLog(g.raft.LastIndex(), &last); err != nil {
		t.Fatal(err)
	}
	if last.Term == next {
		t.Errorf("n1 wrote entry %d in term %d, which n2 leads", last.Index, last.Term)
	}
}

// gatedLog holds appends, and Raft's main loop with them, once it is shut.
type gatedLog struct {
	ownLog
	shut          atomic.Bool
	reached, open chan struct{}
}

func (l *gatedLog) StoreLogs(logs []*raft.Log) error {
	if l.shut.CompareAndSwap(true, false) {
		close(l.reached)
		<-l.open
	}
	return l.ownLog.StoreLogs(logs)
}

func TestABusyFollowerAnswersItsLeadersHeartbeats(t *testing.T) {
	log := &gatedLog{reached: make(chan struct{}), open: make(chan struct{})}
	c := &cluster{t: t, dir: t.TempDir(), time: fast, nodes: map[dc.NodeID]*member{}}
	c.log = func(cfg logstore.Config) (logstore.Store, error) {
		s, err := logstore.OpenShared(logstore.SharedConfig{FS: simdisk.New(), Fatal: cfg.Fatal})
		if err != nil {
			return nil, err
		}
		log.ownLog = ownLog{s.Open(cfg.Group), s}
		return log, nil
	}
	m := c.start(1, &journal{}, []dc.NodeID{1, 2, 3})
	t.Cleanup(c.stopAll)
	log.shut.Store(true)
	r, appended := c.client(m), make(chan error, 1)
	go func() {
		_, err := r.Append(t.Context(), &transport.AppendRequest{From: 2, Group: uint64(testGroup), Term: 5, PrevIndex: 1, PrevTerm: 1, Entries: []*transport.Entry{noop(2, 5)}})
		appended <- err
	}()
	select {
	case <-log.reached:
	case err := <-appended:
		t.Fatal("the entry has not reached the log:", err)
	}
	for i := range 50 { // more than Raft's queue holds
		if !c.beat(m, 5) {
			t.Errorf("heartbeat %d is not answered", i)
			break
		}
	}
	if c.beat(m, 6) || m.group.raft.CurrentTerm() != 5 {
		t.Error("a new term began beside Raft's main loop")
	}
	close(log.open)
	if err := <-appended; err != nil {
		t.Error(err)
	}
	eventually(t, func() bool { return c.beat(m, 6) })
}
