package consensus

import (
	"context"
	"errors"
	"testing"
	"time"

	"missingos/consensus/transport"
	"missingos/srv/dc"
)

// halfRestored has received a part of a state, and reads that again before it asks for more.
type halfRestored struct {
	*journal
	at dc.Index
}

func (halfRestored) SizeBytes() int64                       { return 0 }
func (halfRestored) DigestSteps() uint64                    { return 0 }
func (h halfRestored) Restoring() (dc.Index, time.Duration) { return h.at, 0 }

func (h halfRestored) Restore(ctx context.Context, atLeast dc.Index, fetch Fetch) error {
	time.Sleep(50 * time.Millisecond)
	return h.journal.Restore(ctx, atLeast, fetch)
}

// A hold keeps deleted rows on the disks of the others.
func TestAPullWithoutSpaceLetsItsStateGo(t *testing.T) {
	timing := fast
	timing.HoldLinger = time.Second
	c := newCluster(t, 3, timing)
	c.propose("x")
	lead, sender := c.leader()
	full, at := c.nodes[lead%3+1], sender.machine.Applied()
	full.disk.Store(&transport.Space{Full: true, UsableBytes: 1})
	g := &Group{host: full.host, lane: full.group.lane, log: full.group.log, ctx: t.Context()}
	g.cfg = GroupConfig{ID: testGroup, Machine: halfRestored{&journal{}, at}}
	if err := sender.group.keep(t.Context(), at); err != nil {
		t.Fatal(err)
	}
	eventually(t, func() bool { // Raft offers its snapshot again and again
		p := &puller{g: g, manifest: manifest{Index: uint64(at)}, sources: []dc.NodeID{lead}}
		if err := p.run(); !errors.Is(err, dc.NoSpace) {
			t.Fatalf("got %v, want dc.NoSpace", err)
		}
		return sender.group.holds.count() == 0
	})
}

func TestAFullNodeHoldsOnlyWhatItIsSending(t *testing.T) {
	c := newCluster(t, 1, fast)
	c.propose("x")
	_, m := c.leader()
	if err := m.group.keep(t.Context(), m.machine.Applied()); err != nil {
		t.Fatal(err)
	}
	sent, err := m.group.holds.take(m.machine, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	m.disk.Store(&transport.Space{Full: true, UsableBytes: dc.GiB})
	eventually(t, func() bool { return m.group.holds.count() < 2 })
	if sent.ctx.Err() != nil {
		t.Error("the state that is being sent was released")
	}
}
