package replace_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/replace"
)

var row, other = replace.Key{Table: 1, Name: "row"}, replace.Key{Table: 1, Name: "other"}

func only(key replace.Key) func(replace.Key) bool {
	return func(k replace.Key) bool { return k == key }
}

func step(t *testing.T, tr *replace.Tracker, key replace.Key, id uint64) {
	t.Helper()
	done, err := tr.Step(t.Context(), key, id)
	if err != nil {
		t.Error(err)
		return
	}
	done()
}

// waited returns for how long a read of key waits.
func waited(t *testing.T, tr *replace.Tracker, key replace.Key) time.Duration {
	t.Helper()
	start := time.Now()
	done, err := tr.Read(t.Context(), only(key))
	if err != nil {
		t.Fatal(err)
	}
	done()
	return time.Since(start)
}

func TestHowLongAReaderWaits(t *testing.T) {
	const gap = dc.ReplacePause / 3
	for _, test := range []struct {
		name  string
		steps int // after the first, a gap apart
		ends  bool
		read  replace.Key
		want  time.Duration
	}{
		{"until the close", 5, true, row, 5 * gap},
		{"until the writer has paused or died", 2, false, row, 2*gap + dc.ReplacePause},
		{"not for ever", int(2 * dc.MaxReplaceTime / gap), true, row, dc.MaxReplaceTime},
		{"not for another key", 5, true, other, 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var tr replace.Tracker
				step(t, &tr, row, 1)
				written := make(chan struct{})
				go func() {
					defer close(written)
					for range test.steps {
						time.Sleep(gap)
						step(t, &tr, row, 1)
					}
					if test.ends {
						tr.End(row, 1)
					}
				}()
				if got := waited(t, &tr, test.read); got != test.want {
					t.Errorf("the reader waited %v, want %v", got, test.want)
				}
				<-written
			})
		})
	}
}

func TestASlowCommitIsNoPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tr replace.Tracker
		done, _ := tr.Step(t.Context(), row, 1)
		time.AfterFunc(time.Second, done)
		if got, want := waited(t, &tr, row), time.Second+dc.ReplacePause; got != want {
			t.Errorf("the reader waited %v, want %v", got, want)
		}
	})
}

func TestReadersAndWritersTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tr replace.Tracker
		step(t, &tr, row, 1)
		order := make(chan string, 3)
		read := func(name string) {
			done, _ := tr.Read(t.Context(), func(replace.Key) bool { return true })
			order <- name
			done()
		}
		go read("first scan")
		synctest.Wait()
		if _, ok := tr.TryStep(other, 2); ok {
			t.Error("a new replacement passed a waiting reader")
		}
		done, ok := tr.TryStep(row, 3)
		if !ok {
			t.Fatal("a second writer of the open key has to wait, which would stop the first on the same mount")
		}
		done()
		go func() {
			step(t, &tr, other, 2)
			order <- "writer"
			tr.End(other, 2)
		}()
		synctest.Wait()
		go read("second scan")
		synctest.Wait()
		tr.End(row, 1)
		tr.End(row, 3)
		for _, want := range []string{"first scan", "writer", "second scan"} {
			if got := <-order; got != want {
				t.Errorf("%s came, want %s", got, want)
			}
		}
	})
}

func TestAReadThatOverlapsAReplacementIsUnfinished(t *testing.T) {
	var tr replace.Tracker
	before := tr.Now()
	step(t, &tr, row, 1)
	if !tr.Unfinished(row, tr.Now()) || tr.Unfinished(other, before) {
		t.Error("only the key that is being replaced is unfinished")
	}
	step(t, &tr, row, 1)
	tr.End(row, 1)
	if !tr.Unfinished(row, before) {
		t.Error("a whole replacement passed during a read, which may have seen its first step")
	}
	if tr.Unfinished(row, tr.Now()) {
		t.Error("a read after the end is unfinished")
	}
}

func TestAReaderThatGivesUpHoldsUpNobody(t *testing.T) {
	var tr replace.Tracker
	done, _ := tr.Step(t.Context(), row, 1)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := tr.Read(ctx, only(row)); dc.KindOf(err) != dc.Interrupted {
		t.Errorf("got %v, want an interruption", err)
	}
	done()
	tr.End(row, 1)
	if _, ok := tr.TryStep(row, 2); !ok {
		t.Error("a writer waits for a reader that has gone")
	}
	tr.End(row, 2)
}

func TestANewLeaderWaitsForWritersToFindIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const busy, quiet dc.GroupID = 1, 2
		var h replace.Handovers
		h.Followed(quiet)
		long := time.Now().UnixMilli()
		time.Sleep(time.Minute)
		h.Followed(busy)
		start := time.Now()
		if h.Leading(quiet).Unfinished(long) || h.Leading(busy).Unfinished(long) {
			t.Error("a value that was written long ago is unfinished")
		}
		if !h.Leading(busy).Unfinished(start.UnixMilli()) {
			t.Error("a value that the last leader has just written is finished")
		}
		if err := h.Leading(busy).Wait(t.Context()); err != nil || time.Since(start) != replace.Grace {
			t.Errorf("waited %v, %v; want %v", time.Since(start), err, replace.Grace)
		}
		if h.Leading(busy).Unfinished(start.UnixMilli()) {
			t.Error("the grace does not end")
		}
	})
}

func TestAScanGoesAheadOfAReplacementThatWaitsForAReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, start, stepped := &replace.Tracker{}, time.Now(), make(chan time.Duration)
		transaction, _ := tr.Read(t.Context(), only(row))
		go func() {
			step(t, tr, row, 1)
			stepped <- time.Since(start)
		}()
		synctest.Wait()
		scan, err := tr.ReadMany(t.Context(), only(row))
		if err != nil || time.Since(start) > 0 {
			t.Fatalf("the scan waited for %v: %v", time.Since(start), err)
		}
		transaction()
		time.AfterFunc(time.Millisecond, scan)
		if got := <-stepped; got != time.Millisecond {
			t.Errorf("the writer went on after %v, want when the scan had its view", got)
		}
		tr.End(row, 1)
	})
}
