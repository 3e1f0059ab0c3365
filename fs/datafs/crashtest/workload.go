package crashtest

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
)

// A Workload is a sequence of changes to a directory from [Prepare]. It runs once, and can be checked meanwhile.
type Workload struct {
	seed         uint64
	steps        []step
	trees        []tree // trees[i] is the result of the first i steps
	open         *os.File
	done, synced atomic.Int64 // numbers of steps
}

// A step is one change, or an fsync.
type step struct {
	text string
	sync bool
	do   func(dir string) error
}

// A tree has the entries below a directory, by paths that begin with a slash.
type tree map[string]entry

type entry struct {
	mode    fs.FileMode
	content string // or the target of a symbolic link
	mtime   int64  // in seconds if it was set explicitly, else 0
}

// setTimesBelow separates the times that a workload sets from those of the clock.
const setTimesBelow = 1_000_000

// Run makes the changes in dir. It stops at the first error, and without one when ctx ends.
func (w *Workload) Run(ctx context.Context, dir string) error {
	defer func() { _ = w.open.Close() }() // it is still open only if the run ends between two steps
	for i, s := range w.steps {
		if ctx.Err() != nil {
			return nil
		}
		if err := s.do(dir); err != nil {
			return fmt.Errorf("seed %d, step %d, %s: %w", w.seed, i+1, s.text, err)
		}
		if w.done.Add(1); s.sync {
			w.synced.Store(int64(i + 1))
		}
	}
	return nil
}

// Done returns the number of steps that have succeeded.
func (w *Workload) Done() int { return int(w.done.Load()) }

// Synced returns the number of steps up to the last fsync that has succeeded.
func (w *Workload) Synced() int { return int(w.synced.Load()) }

// Check returns the number of steps whose result is in dir. It fails if dir is the result of no prefix of the steps,
// or only of one that is shorter than least. The write that follows the prefix may be there in part.
func (w *Workload) Check(dir string, least int) (kept int, err error) {
	got, err := readTree(dir)
	if err != nil {
		return 0, fmt.Errorf("seed %d: %w", w.seed, err)
	}
	kept = min(w.Done()+1, len(w.steps)) // a step that failed may have taken effect
	wrong := w.differences(got, kept)
	for i := kept - 1; i >= 0 && len(wrong) > 0; i-- {
		if d := w.differences(got, i); len(d) < len(wrong) {
			kept, wrong = i, d
		}
	}
	if len(wrong) == 0 && kept >= least {
		return kept, nil
	}
	var b strings.Builder
	for _, path := range wrong {
		fmt.Fprintf(&b, "\n%s is %v, want %v", path, got[path], w.trees[kept][path])
	}
	for i := max(kept-8, 0); i < min(kept+8, len(w.steps)); i++ {
		fmt.Fprintf(&b, "\nstep %d: %s", i+1, w.steps[i].text)
	}
	return kept, fmt.Errorf("seed %d: %s is closest to the result of %d steps, with %d differences; want %d to %d%s",
		w.seed, dir, kept, len(wrong), least, w.Done(), &b)
}

// differences lists the paths at which got is not the result of n steps.
func (w *Workload) differences(got tree, n int) []string {
	want, next := w.trees[n], w.trees[min(n+1, len(w.steps))]
	both := maps.Clone(got)
	maps.Copy(both, want)
	return slices.DeleteFunc(slices.Sorted(maps.Keys(both)), func(path string) bool {
		return got[path] == want[path] || got[path].between(want[path], next[path])
	})
}

// between reports whether e is the result of a part of the write that extends before to after.
func (e entry) between(before, after entry) bool {
	return e.mode == before.mode && len(before.content) < len(e.content) && len(e.content) < len(after.content) &&
		strings.HasPrefix(e.content, before.content) && strings.HasPrefix(after.content, e.content)
}

func (e entry) String() string {
	if e == (entry{}) {
		return "absent"
	}
	return fmt.Sprintf("%v, %d bytes %.8q, mtime %d", e.mode, len(e.content), e.content, e.mtime)
}

func readTree(dir string) (tree, error) {
	got := tree{}
	return got, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil || path == dir {
			return err
		}
		e := entry{mode: info.Mode()}
		if seconds := info.ModTime().Unix(); seconds < setTimesBelow {
			e.mtime = seconds
		}
		switch e.mode.Type() {
		case fs.ModeSymlink:
			e.content, err = os.Readlink(path)
		case 0:
			var content []byte
			content, err = os.ReadFile(path)
			e.content = string(content)
		}
		got[strings.TrimPrefix(path, dir)] = e
		return err
	})
}
