package shortlease

import (
	"context"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/storage"
)

// A groupState has one row or none.
type groupState struct{ empty bool }

func (s groupState) Local(fn func(storage.Reader) error) error { return fn(s) }
func (s groupState) Get([]byte) ([]byte, bool)                 { return nil, false }
func (s groupState) Scan(storage.Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(_, _ []byte) bool) { _ = s.empty || yield(nil, nil) }
}

// useDir asks for leases for a time, and returns the last.
func useDir(d *Dirs, name string, length time.Duration) time.Duration {
	for end := time.Now().Add(length); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		d.Grant(Key{Name: name})
	}
	return d.Grant(Key{Name: name})
}

// changeDir returns for how long a change has waited.
func changeDir(ctx context.Context, d *Dirs, name string, outcome error) time.Duration {
	began := time.Now()
	if done, err := d.Change(ctx, []Key{{Name: name}}); err == nil {
		done(outcome)
	}
	return time.Since(began)
}

func TestDirectoryLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const short, earned = 400 * time.Millisecond, 50 * time.Millisecond
		ctx := t.Context()
		expect := func(what string, got, want time.Duration) {
			t.Helper()
			if got != want {
				t.Errorf("%s: got %v, want %v", what, got, want)
			}
		}
		d := NewDirs(groupState{empty: true}, nil, nil)
		expect("change in a new group", changeDir(ctx, d, "a", nil), 0)
		expect("lease in an empty group", useDir(d, "a", short), 0)

		d = NewDirs(groupState{}, nil, func(_ storage.Reader, k Key) bool { return k.Name != "file" })
		expect("change of a file at a new leader", changeDir(ctx, d, "file", nil), 0)
		expect("change of a directory at a new leader", changeDir(ctx, d, "a", nil), MaxDirLease)
		expect("lease of a file", useDir(d, "file", short), 0)

		expect("lease after short use", useDir(d, "a/b", short), earned)
		expect("lease after long use", useDir(d, "a/b", time.Minute), MaxDirLease)
		expect("change of another directory", changeDir(ctx, d, "a/c", nil), 0)
		limited, cancel := context.WithTimeout(ctx, short)
		defer cancel()
		expect("change that gives up", changeDir(limited, d, "a", nil), short)
		go func() {
			time.Sleep(short)
			expect("lease while a change waits", d.Grant(Key{Name: "a/b"}), 0)
		}()
		expect("change of the parent", changeDir(ctx, d, "a", nil), MaxDirLease-short)
		expect("lease after a change", useDir(d, "a/b", short), earned)
		useDir(d, "a/b", time.Minute)
		expect("lease of a parent that was not used itself", useDir(d, "a", 0), 0)
		d.Shorten(Key{Name: "a/b/file"})
		expect("lease after a removal", useDir(d, "a/b", 0), briefUse/8)
		expect("change after a long lease and a short one", changeDir(ctx, d, "a/b", nil), MaxDirLease)
		useDir(d, "a/b", short)
		time.Sleep(time.Second)
		expect("lease after a pause", useDir(d, "a/b", 0), 0)

		changeDir(ctx, d, "a", dc.Unavailable)
		expect("lease after an unknown outcome", useDir(d, "a", short), 0)
		time.Sleep(dc.OpTimeout)
		for table := range uint64(MaxDirs) {
			d.Grant(Key{Table: table + 1})
		}
		expect("lease above the limit", useDir(d, "a", short), 0)
		expect("lease once the others are idle", useDir(d, "a", time.Minute), MaxDirLease)
	})
}
