package consensus

import (
	"context"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestAForcedReplicaHasItsWholeLogAndLeadsAlone(t *testing.T) {
	c := newCluster(t, 3, Timing{Heartbeat: 2 * time.Second}) // the leader must outlast its followers for a moment
	c.propose("committed")
	id, leader := c.leader()
	for n := range c.nodes {
		if n != id {
			c.stop(n)
		}
	}
	before := leader.group.Status().LastIndex
	ctx, cancel := context.WithCancel(t.Context())
	proposed := make(chan struct{})
	go func() { defer close(proposed); _, _ = leader.group.Propose(ctx, []byte("uncommitted")) }()
	eventually(t, func() bool { return leader.group.Status().LastIndex > before || !leader.group.IsLeader() })
	cancel()
	<-proposed
	want := []string{"committed"}
	if leader.group.Status().LastIndex > before {
		want = append(want, "uncommitted")
	}
	machine, dir := c.stop(id), filepath.Join(c.dir, id.String())

	host := NewHost(HostConfig{Node: id, LogDir: filepath.Join(dir, "log"), Fatal: func(err error) { t.Error(err) }})
	log, err := host.Inspect(testGroup, dir)
	if err != nil || len(log.Voters) != 3 {
		t.Fatalf("inspect: %+v, %v, want three voters", log, err)
	}
	for e, err := range log.After(Position{}) {
		if err != nil {
			t.Fatal(err)
		}
		if len(e.Commands) > 0 {
			machine.Apply([]Entry{e})
		}
	}
	for range log.After(Position{Index: 1, Term: log.Term + 1}) {
		t.Fatal("entries follow a state that the log contradicts")
	}
	if err := host.Force(testGroup, dir, log.Last); err == nil {
		t.Error("a position within the log is accepted")
	}
	to := Position{log.Last.Index + 10, log.Term + 1}
	if err := host.Force(testGroup, dir, to); err != nil {
		t.Fatal(err)
	}
	if err := host.Close(t.Context()); err != nil {
		t.Fatal(err)
	}

	alone := c.start(id, machine, nil)
	c.propose("later")
	if got := slices.Compact(machine.commands()); !slices.Equal(got, append(want, "later")) {
		t.Errorf("the state has %q, want %q and later", got, want)
	}
	if st := alone.group.Status(); len(st.Members) != 1 || st.Term <= to.Term || st.LastIndex <= to.Index {
		t.Errorf("status %+v, want one member beyond %+v", st, to)
	}
}
