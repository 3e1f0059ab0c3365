package lease

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc/file"
)

func connectSession(t *testing.T, table *Table, session uint64) *Conn {
	t.Helper()
	c, err := table.Connect(session, 0, nil)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func inherit(table *Table, sessions ...uint64) { table.Inherit(sessions, func() bool { return true }) }

// changeWaits makes a change, and tells how long it could not be seen.
func changeWaits(t *testing.T, table *Table, ino file.Ino) time.Duration {
	t.Helper()
	began := time.Now()
	table.Applying(0, []file.Ino{ino})
	table.Applied()
	if err := table.Settle(t.Context(), ino); err != nil {
		t.Fatal(err)
	}
	return time.Since(began)
}

func TestANewLeaderWaitsUntilAllHoldersHaveSpoken(t *testing.T) {
	for _, c := range []struct {
		name   string
		events func(next *Table, a, b *Conn)
		waits  time.Duration
	}{
		{"all", func(next *Table, a, b *Conn) { a.Reclaimed(); inherit(next, 1, 2); b.Reclaimed() }, 0},
		{"one stops", func(next *Table, a, b *Conn) { inherit(next, 1, 2); a.Reclaimed(); b.End() }, 0},
		{"no holders", func(next *Table, _, _ *Conn) { inherit(next) }, 0},
		{"one has only connected", func(next *Table, a, _ *Conn) { inherit(next, 1, 2); a.Reclaimed() }, TTL},
		{"no predecessor", func(_ *Table, a, b *Conn) { a.Reclaimed(); b.Reclaimed() }, TTL},
		{"a leader in between", func(next *Table, _, _ *Conn) { next.Inherit(nil, func() bool { return false }) }, TTL},
		{"in an earlier term", func(next *Table, a, b *Conn) {
			a.Reclaimed()
			next.Resign()
			next.Lead()
			inherit(next, 1)
			a.Reclaimed()
		}, TTL},
	} {
		synctest.Test(t, func(t *testing.T) {
			next := New(0)
			next.Lead()
			defer next.Resign()
			c.events(next, connectSession(t, next, 1), connectSession(t, next, 2))
			if got := changeWaits(t, next, 7); got != c.waits {
				t.Errorf("%s: a change waited %v, want %v", c.name, got, c.waits)
			}
		})
	}
}

func TestALeaderHandsOverOnlyWhatItKnows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := New(0)
		table.Lead()
		if _, ok := table.HandOver(); ok {
			t.Error("it vouches for its predecessor's leases")
		}
		table.Lead()
		connectSession(t, table, 1) // lapses
		time.Sleep(TTL + time.Second)
		connectSession(t, table, 2)
		broken, stopping := connectSession(t, table, 3), connectSession(t, table, 4)
		broken.Grant(table.Seq(), 7)
		broken.Stop()
		stopping.Grant(table.Seq(), 8)
		stopping.End()
		if got := changeWaits(t, table, 8); got != 0 {
			t.Errorf("a change waited %v for a node that had given up its leases", got)
		}
		sessions, ok := table.HandOver()
		if slices.Sort(sessions); !ok || !slices.Equal(sessions, []uint64{2, 3}) || table.Leading() {
			t.Errorf("got the sessions %v, %v; want 2 and 3", sessions, ok)
		}
	})
}
