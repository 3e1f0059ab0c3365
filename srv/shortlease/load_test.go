package shortlease_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/kv"
	"missingos/srv/shortlease"
)

const loadRows = 64

// readSlowly reads a row as the mount does. The kernel takes step for each request, and the program pauses after its
// open. It returns the number of calls.
func (n *node) readSlowly(t *testing.T, key string, step, pause time.Duration) int64 {
	ctx, before := client.WithShortLease(t.Context()), n.calls.Load()
	must(t, failure(n.rows.Stat(ctx, table, key)))
	for _, wait := range []time.Duration{step, 2*step + pause, step} {
		time.Sleep(wait)
		n.value(ctx, t, key)
	}
	return n.calls.Load() - before
}

func (n *node) value(ctx context.Context, t *testing.T, key string) string {
	_, value, err := n.rows.Get(ctx, table, key)
	must(t, err)
	return string(value)
}

func TestLeasesGrowOnlyWithTheLoadOfTheMount(t *testing.T) {
	const slow, fast = 4 * time.Millisecond, 100 * time.Microsecond
	for name, c := range map[string]struct {
		format013         dc.Gate
		step, pause, idle time.Duration
		long              bool
	}{
		"a slow mount":       {step: slow, long: true},
		"a slow program":     {step: fast, pause: 4 * slow},
		"after the load":     {step: slow, idle: time.Second},
		"before the upgrade": {step: slow, format013: func() error { return dc.Unsupported }},
	} {
		synctest.Test(t, func(t *testing.T) {
			a, b := startWith(t, nil, c.format013)
			for i := range loadRows {
				must(t, b.put(t.Context(), fmt.Sprint(i), "old")...)
			}
			time.Sleep(time.Second)
			for i := 1; i < loadRows; i++ {
				a.readSlowly(t, fmt.Sprint(i), c.step, c.pause)
			}
			time.Sleep(c.idle)
			if calls := a.readSlowly(t, "0", c.step, c.pause); (calls == 1) != c.long {
				t.Errorf("%s: a read made %d calls", name, calls)
			}
			began := time.Now()
			must(t, failure(b.rows.Put(t.Context(), table, "0", client.KVPut{Data: []byte("new")})))
			if waited := time.Since(began); (waited > dc.ShortLease) != c.long {
				t.Errorf("%s: a writer waited %s", name, waited)
			}
			if got := a.value(client.WithShortLease(t.Context()), t, "0"); got != "new" {
				t.Errorf("%s: read %q after the write", name, got)
			}
		})
	}
}

func TestANewLeaderOfRowsWaitsForLongLeases(t *testing.T) {
	if wait := kv.New(kv.Config{}).Kind().LeadAfter; wait < shortlease.LeadAfterLong {
		t.Errorf("it waits %s", wait)
	}
}
