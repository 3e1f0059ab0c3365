package unattended

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
)

func newLog() *slog.Logger {
	return Track(slog.New(slog.DiscardHandler)).With("node", 1).WithGroup("g")
}

func lasting(log *slog.Logger) (n int) {
	for _, f := range Of(log).Failures() {
		if f.Lasting {
			n++
		}
	}
	return n
}

func TestOnlyRepeatedFailuresLast(t *testing.T) {
	broken := errors.New("input/output error")
	type attempt struct {
		after time.Duration
		err   error
	}
	for _, c := range []struct {
		name     string
		kind     Kind
		attempts []attempt
		wait     time.Duration
		want     int
	}{
		{"one failure", Files, []attempt{{0, broken}}, 10 * time.Minute, 0},
		{"half a minute", Files, []attempt{{0, broken}, {30 * time.Second, broken}}, 0, 1},
		{"a success between", Files, []attempt{{0, broken}, {time.Minute, nil}, {time.Minute, broken}}, 0, 0},
		{"a success after", Files, []attempt{{0, broken}, {time.Minute, broken}, {0, nil}}, 0, 0},
		{"an election", Files, []attempt{{0, dc.NotLeader}, {4 * time.Minute, context.DeadlineExceeded}}, 0, 0},
		{"one error after an outage", Files, []attempt{{0, dc.Unavailable}, {time.Minute, broken}}, 0, 0},
		{"a long outage", Files, []attempt{{0, dc.Unavailable}, {5 * time.Minute, dc.Unavailable}}, 0, 1},
		{"an outage after", Files, []attempt{{0, broken}, {time.Minute, broken}, {0, dc.Unavailable}}, 0, 1},
		{"a full disk", Files, []attempt{{0, dc.NoSpace}, {time.Minute, dc.NoSpace}}, 0, 0},
		{"the limit on snapshots", Snapshots, []attempt{{0, dc.NoSpace}, {time.Minute, dc.NoSpace}}, 0, 1},
		{"a prediction", SnapshotLimit, []attempt{{0, dc.NoSpace}}, 0, 1},
		{"no further attempt", Files, []attempt{{0, broken}, {time.Minute, broken}}, 2 * time.Hour, 0},
		{"daily work", Files, []attempt{{0, broken}, {24 * time.Hour, broken}}, 48 * time.Hour, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				log := newLog()
				for _, a := range c.attempts {
					time.Sleep(a.after)
					lasting(log) // looking must change nothing
					c.kind.Report(t.Context(), log, "work", a.err)
				}
				time.Sleep(c.wait)
				if got := lasting(log); got != c.want {
					t.Errorf("got %d lasting failures, want %d", got, c.want)
				}
			})
		})
	}
}

func TestFailuresEndWithTheirTermAndAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newLog()
		failAll := func(ctx context.Context, first uint64) {
			for range 2 {
				for id := range uint64(2 * maxOfAKind) {
					Tables.ReportOn(ctx, log, Subject{Group: 5, ID: first + id}, "sweep", dc.Corrupt)
				}
				time.Sleep(time.Minute)
			}
		}
		term, end := context.WithCancel(t.Context())
		failAll(term, 0)
		Tables.ReportOn(term, log, Subject{Group: 5, ID: 0}, "sweep", nil)
		if got := lasting(log); got != maxOfAKind-1 {
			t.Errorf("got %d failures, want %d", got, maxOfAKind-1)
		}
		end()
		failAll(term, 0)
		if got := Of(log).Failures(); len(got) != 0 {
			t.Errorf("%d failures outlast the term", len(got))
		}

		// Subjects that have failed once and were never attempted again do not keep others out.
		for id := range uint64(maxOfAKind) {
			Tables.ReportOn(t.Context(), log, Subject{ID: id}, "sweep", dc.Corrupt)
		}
		time.Sleep(2 * forgetAfter)
		failAll(t.Context(), 1000)
		if got := lasting(log); got != maxOfAKind {
			t.Errorf("got %d failures, want %d", got, maxOfAKind)
		}
	})
}
