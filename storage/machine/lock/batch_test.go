package lock

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/storage/command"
)

func someChange(t *rapid.T, session uint64) (*command.LockChange, any) {
	path := rapid.SampledFrom([]string{"a", "b", "c", "no/such", ".dc"}).Draw(t, "path")
	owner := rapid.Uint64Range(1, 3).Draw(t, "owner")
	switch flag := rapid.Bool().Draw(t, "flag"); rapid.IntRange(0, 2).Draw(t, "kind") {
	case 0:
		size := rapid.SampledFrom([]int{0, 5, 9 * dc.KiB}).Draw(t, "size")
		c := &command.LockPut{Path: path, Value: make([]byte, size), Append: flag, MustExist: owner == 1}
		return &command.LockChange{Put: c}, c
	case 1:
		c := acquire(path, session, owner, flag, rapid.Bool().Draw(t, "wait"))
		return &command.LockChange{Acquire: c}, c
	}
	c := &command.LockRelease{Path: path, Session: session, Owner: owner}
	return &command.LockChange{Release: c}, c
}

// told is all that a reader can learn of a store.
func told(m *memory) string {
	var b strings.Builder
	st := Totals(m)
	st.HistoryBytes = 0
	fmt.Fprintf(&b, "%x\n", encode(st))
	for _, k := range slices.Sorted(maps.Keys(m.rows)) {
		if !strings.ContainsRune(string([]byte{rowState, rowHistory, rowPast}), rune(k[0])) {
			fmt.Fprintf(&b, "%q %d\n", k, len(m.rows[k]))
		}
	}
	for h := range History(m, dc.Revision(st.Compacted+1)) {
		f := At(m, "a", dc.Revision(h.Revision-1))
		fmt.Fprintln(&b, h.Revision, len(encode(h)), RevisionClock(m, h.Revision), f.GetVersion(), len(f.GetValue()))
	}
	return b.String()
}

func TestABatchIsItsChangesOneByOne(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		together, alone := newMemory(), newMemory()
		together.version, alone.version = FormerVersion, FormerVersion // whose packs are rows; lean_test.go compares the later with it
		session := together.session(t, 1)
		alone.session(t, 1)
		for range rapid.IntRange(1, 4).Draw(r, "batches") {
			batch, want := &command.LockBatch{}, []*command.LockOutcome{}
			for range rapid.IntRange(1, 8).Draw(r, "changes") {
				change, op := someChange(r, session)
				res, err := alone.do(t, op)
				batch.Changes = append(batch.Changes, change)
				want = append(want, &command.LockOutcome{
					Done: err == nil, Version: res.GetVersion(), Created: res.GetFile().GetCreated(), Size: res.GetFile().GetSize(), Fence: res.GetFence(),
				})
			}
			got := together.must(t, batch).Outcomes
			if !slices.EqualFunc(got, want, func(a, b *command.LockOutcome) bool { return proto.Equal(a, b) }) {
				r.Fatalf("outcomes %v, want %v", got, want)
			}
			compact := &command.LockCompact{Through: rapid.Uint64Range(0, Totals(alone).Revision).Draw(r, "through")}
			together.must(t, compact)
			alone.must(t, compact)
			if got, want := told(together), told(alone); got != want || len(together.events) != len(alone.events) {
				r.Fatalf("%d events and\n%s\nwant %d and\n%s", len(together.events), got, len(alone.events), want)
			}
			together.clock, alone.clock = together.clock+1, alone.clock+1
		}
		together.must(t, &command.LockCompact{Through: Totals(together).Revision})
		for k := range together.rows {
			if k[0] == rowHistory || k[0] == rowPast || Totals(together).HistoryBytes != 0 {
				r.Fatalf("%q and %d bytes are left of the history", k, Totals(together).HistoryBytes)
			}
		}
	})
}

func TestABatchOverLargeValuesIsBounded(t *testing.T) {
	m, batch := newMemory(), &command.LockBatch{}
	m.must(t, &command.LockPut{Path: "f", Value: make([]byte, dc.MaxLockBytes/2)})
	for range 100 {
		batch.Changes = append(batch.Changes, &command.LockChange{Put: &command.LockPut{Path: "f", Value: []byte("x"), Append: true}})
	}
	outcomes := m.must(t, batch).Outcomes
	if bytes := Totals(m).HistoryBytes; !outcomes[0].Done || outcomes[99].Done || bytes > batchHistoryBytes+4*dc.MaxLockBytes {
		t.Errorf("the first %v, the last %v, %d bytes of history", outcomes[0], outcomes[99], bytes)
	}
}
