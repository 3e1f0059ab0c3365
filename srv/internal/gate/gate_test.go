package gate_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/gate"
	"missingos/srv/replace"
	"missingos/srv/replica"
	"missingos/srv/shortlease"
	"missingos/storage"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const group = 7

var (
	row    = shortlease.Key{Table: 1, Name: "row"}
	rowKey = replace.Key{Table: 1, Name: "row"}
)

// A leader is a gate over a replica that notes what happens.
type leader struct {
	*gate.Gate
	replica.Replica
	replacements gate.Replacements
	values       shortlease.Table
	resign       func()

	abandon     atomic.Bool // the next proposal has an unknown outcome
	barrierDown atomic.Bool

	mu     sync.Mutex
	events []string
}

type machine struct{ l *leader }

func (m machine) Apply(_ storage.Tx, body []byte) ([]byte, error) {
	m.l.note("apply")
	return body, nil
}

type abandoning struct {
	replica.Replica
	next *atomic.Bool
}

func (r abandoning) Propose(ctx context.Context, id dc.RequestID, body []byte) ([]byte, error) {
	if r.next.Swap(false) {
		return nil, dc.Unavailable
	}
	return r.Replica.Propose(ctx, id, body)
}

func withLeader(t *testing.T, test func(*testing.T, *leader)) {
	synctest.Test(t, func(t *testing.T) {
		l := &leader{}
		memory := replica.NewMemory(group, replica.Kind{Machine: func() storage.Machine { return machine{l} }})
		defer memory.Close()
		term, resign := context.WithCancel(t.Context())
		defer resign()
		l.Replica, l.resign = memory, resign
		l.Gate = gate.New(gate.Config{
			Replica: abandoning{memory, &l.abandon}, Ended: term.Done(), Replacements: &l.replacements,
			Values: &l.values,
			Barrier: func(ctx context.Context) error {
				if l.barrierDown.Load() || !replica.IsFreeing(ctx) {
					return dc.Unavailable
				}
				l.note("barrier")
				return nil
			},
		})
		go l.Run(term)
		test(t, l)
	})
}

func (l *leader) note(event string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.events = append(l.events, event)
}

func (l *leader) want(t *testing.T, events ...string) {
	t.Helper()
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.Equal(l.events, events) {
		t.Errorf("got %v, want %v", l.events, events)
	}
	l.events = nil
}

// command writes the row, and uses every step that a service provides.
func (l *leader) command() *gate.Command {
	step := func(name string) func(context.Context) error {
		return func(context.Context) error { l.note(name); return nil }
	}
	return &gate.Command{
		ID: l.NewID(), Values: []shortlease.Key{row}, Measure: step("measure"), Check: step("check"),
		Pace: func(context.Context) { l.note("pace") },
		Queue: func(context.Context) (func(), error) {
			l.note("queue")
			return func() { l.note("leave") }, nil
		},
		Encode: func(context.Context) ([]byte, func(), error) {
			l.note("reserve")
			return []byte("body"), func() { l.note("release") }, nil
		},
	}
}

func (l *leader) propose(ctx context.Context, c *gate.Command) error {
	_, err := l.Gate.Propose(ctx, c)
	return err
}

func (l *leader) grants(key shortlease.Key) bool {
	time.Sleep(time.Millisecond) // a read that began when a change ended gets no lease
	return l.values.Grant(group, &dcpb.ShortLeaseRequest{Client: 1, Seq: 1}, key, time.Now())
}

func TestACommandHoldsEverythingUntilItIsApplied(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		if result, err := l.Gate.Propose(t.Context(), l.command()); err != nil || string(result) != "body" {
			t.Fatalf("got %q, %v", result, err)
		}
		l.want(t, "pace", "measure", "queue", "check", "reserve", "apply", "release", "leave")
		if !l.grants(row) {
			t.Error("no lease is granted afterwards")
		}
	})
}

func TestARefusedCommandDoesNotWaitForLeases(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		c := l.command()
		c.Check = func(context.Context) error { return dc.Denied }
		l.grants(row)
		began := time.Now()
		if err := l.propose(t.Context(), c); !errors.Is(err, dc.Denied) || time.Since(began) > 0 {
			t.Errorf("got %v after %v", err, time.Since(began))
		}
		l.want(t, "pace", "measure", "queue", "leave")
		if err := l.propose(t.Context(), l.command()); err != nil || time.Since(began) != dc.ShortLease {
			t.Errorf("an allowed command: %v after %v", err, time.Since(began))
		}
	})
}

func TestAnUnknownOutcomeKeepsLeasesAndValuesUntilTheBarrier(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		l.abandon.Store(true)
		l.barrierDown.Store(true)
		if err := l.propose(t.Context(), l.command()); !errors.Is(err, dc.Unavailable) {
			t.Fatal(err)
		}
		time.Sleep(time.Hour)
		l.want(t, "pace", "measure", "queue", "check", "reserve", "leave")
		if other := (shortlease.Key{Table: 1, Name: "other"}); l.grants(row) || !l.grants(other) {
			t.Error("want a lease only on the row that the command does not touch")
		}
		l.barrierDown.Store(false)
		time.Sleep(time.Second)
		l.want(t, "barrier", "release")
		if !l.grants(row) {
			t.Error("no lease is granted after the barrier")
		}
	})
}

func TestTheStepsEndBeforeTheDeadline(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		c, why := l.command(), errors.New("the row is locked")
		c.Queue = func(ctx context.Context) (func(), error) { <-ctx.Done(); return nil, why }
		brief, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := l.propose(brief, c); err != why || brief.Err() != nil {
			t.Errorf("got %v, and the caller's context has %v", err, brief.Err())
		}
		began := time.Now()
		if err := l.propose(t.Context(), c); err != why || time.Since(began) >= dc.OpTimeout {
			t.Errorf("without a deadline: %v after %v", err, time.Since(began))
		}
	})
}

func TestACommandDoesNotOutliveItsTerm(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		c := l.command()
		c.Check = func(context.Context) error { l.resign(); return nil }
		if err := l.propose(t.Context(), c); !errors.Is(err, dc.NotLeader) {
			t.Errorf("got %v", err)
		}
		l.want(t, "pace", "measure", "queue", "reserve", "release", "leave")
	})
}

func TestOnlyASingleWriteWaitsForATruncation(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		announced := &gate.Command{Node: 1, Writes: []gate.Write{{Key: rowKey, Replacement: 5}}}
		if err := l.Announce(t.Context(), announced); err != nil {
			t.Fatal(err)
		}
		c, began := l.command(), time.Now()
		var skipped []int
		c.Node, c.Writes = 2, []gate.Write{{Key: rowKey}, {Key: rowKey, Adds: true}}
		c.Skip = func(i int) { skipped = append(skipped, i) }
		if err := l.propose(t.Context(), c); err != nil || time.Since(began) > 0 || !slices.Equal(skipped, []int{1}) {
			t.Errorf("a batch: %v after %v, without %v", err, time.Since(began), skipped)
		}
		c.ID, c.Skip = l.NewID(), nil
		if err := l.propose(t.Context(), c); err != nil || time.Since(began) != dc.ReplacePause {
			t.Errorf("a single write: %v after %v", err, time.Since(began))
		}
	})
}
