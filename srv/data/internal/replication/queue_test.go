package replication

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/replica"
	"missingos/storage/machine/data"
)

// idleCare is a manager that does not run and has no scan due, for nodes that each have free bytes.
func idleCare(t *testing.T, nodes int, free int64) *Manager {
	t.Helper()
	m := replica.NewMemory(4, replica.Kind{Machine: data.New})
	t.Cleanup(m.Close)
	var members []Member
	for i := range nodes {
		store := file.Store{Free: free}
		members = append(members, Member{Node: dc.NodeID(i + 1), Up: true, Store: store, HasStore: true})
	}
	c := New(Config{Stores: allThere{}}, m, nil, slog.New(slog.DiscardHandler))
	if err := c.look(t.Context(), func(context.Context) ([]Member, error) { return members, nil }); err != nil {
		t.Fatal(err)
	}
	c.dueAt = time.Now().Add(roundEvery)
	return c
}

func blockOn(nodes ...dc.NodeID) held {
	h := held{up: nodes}
	h.Block, h.Bytes, h.Nodes = file.BlockID{Node: 1, Boot: 1, Seq: 1}, dc.MiB, nodes
	return h
}

func TestManyBlocksToCodeLeaveRoomForAReportOfDamage(t *testing.T) {
	c := idleCare(t, 4, dc.GiB)
	for seq := range uint64(3 * maxNoted) {
		c.hearCoding(data.CodingChanged{Block: file.BlockID{Node: 2, Boot: 1, Seq: seq}, Bytes: file.MinCodedBytes})
	}
	damaged := file.BadCopy{Block: blockOn().Block, Node: 3}
	if c.Note(damaged.Block, damaged.Node); !c.noted[damaged.Block][damaged] {
		t.Errorf("the report is not among the %d blocks to look at", len(c.noted))
	}
}

func TestAnOlderAnswerDoesNotCancelTheRepairOfABadCopy(t *testing.T) {
	for name, nodes := range map[string][]dc.NodeID{"nothing else to do": {1, 2, 3}, "a copy is missing too": {1, 2}} {
		t.Run(name, func(t *testing.T) {
			c, older := idleCare(t, 4, dc.GiB), blockOn(nodes...)
			found := older
			found.up, found.bad = nodes[1:], nodes[:1]
			c.enqueue(found)
			c.enqueue(older)
			if !c.retries[older.Block] {
				t.Error("the block is not looked at again")
			}
		})
	}
}

func TestABadCopyThatCannotBeFetchedIsTriedAgain(t *testing.T) {
	c, h := idleCare(t, 4, dc.GiB), blockOn(1, 2, 3, 4)
	h.up, h.bad, h.excluded = h.Nodes[1:], h.Nodes[:1], h.Nodes[:1]
	if c.enqueue(h); !c.retries[h.Block] {
		t.Error("the block is not looked at again")
	}
}

func TestNodesThatRepairHasFilledAreNoTargets(t *testing.T) {
	c := idleCare(t, 4, 2*dc.MaxBlockBytes+1)
	c.held(task{blockBytes: dc.MiB, target: 4, now: []dc.NodeID{4}})
	if err := c.look(t.Context(), func(context.Context) ([]Member, error) { return nil, nil }); err != nil {
		t.Fatal(err)
	}
	if got := c.targets.nodes; len(got) != 3 {
		t.Errorf("the targets are %v, want all but the full one", got)
	}
}

func TestASearchForATargetThatIsCutShortMakesAScanDue(t *testing.T) {
	c, h := idleCare(t, 2000, dc.GiB), blockOn(1, 2)
	for _, s := range c.nodes {
		s.coming = s.Free
	}
	if n, ok := c.target(h, h.Nodes, h.Nodes); ok || time.Until(c.dueAt) > retryFirst {
		t.Errorf("got target %s and a scan in %v, want none and one soon", n, time.Until(c.dueAt))
	}
}

func TestABusyGroupGetsTheRateOfIdleOnes(t *testing.T) {
	var w claim
	for _, step := range []struct {
		what                  string
		second, needed, total int
		want                  int64 // of 900, with ten groups
	}{
		{"the others may not know of it yet", 0, moveWeight, moveWeight, 90},
		{"alone", 6, moveWeight, moveWeight, 900},
		{"a short pause", 8, 0, moveWeight, 900},
		{"another group repairs", 10, moveWeight, moveWeight + repairWeight, 100},
		{"it begins to repair too", 12, repairWeight, moveWeight + repairWeight, 90},
		{"both repair", 18, repairWeight, 2 * repairWeight, 450},
		{"the sum is not known", 20, repairWeight, 0, 90},
		{"idle", 30, 0, repairWeight, 90},
	} {
		w.update(time.Unix(int64(step.second), 0), step.needed, step.total)
		if got := w.part(900, 10); got != step.want {
			t.Errorf("%s: got %d, want %d", step.what, got, step.want)
		}
	}
}
