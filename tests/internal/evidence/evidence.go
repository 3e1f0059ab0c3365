// Package evidence keeps what explains a failed test of real daemons. Each such test gets a directory below
// $DC_FAILURES, by default bin/test/failures of the checkout, and logs it as "evidence: DIR". The directory has:
//
//	seed.txt     the setting that repeats the test, if it has one
//	load.txt     the time, and the machine's load, pressure and memory
//	logs/        the files named log or *.log of the watched directories
//	test.txt     the goroutines of the test's own process
//	dcd-PID.txt  those of each daemon, and the kernel's stacks of its blocked threads
//
// Goroutines are read from a daemon's memory, so it may be hung, paused, out of space or of an old release, and it goes
// on undisturbed. That takes root or a ptrace_scope of 0, and gives no frames for a goroutine that is on a processor.
//
// A mount may hang, so the package enters none but a tmpfs. It starts no process either: a child would close the files
// that the test has open there.
package evidence

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"
)

// collectTimeout bounds the wait for one test's evidence, which is also taken so long before `go test -timeout`.
const collectTimeout = 30 * time.Second

var (
	records       sync.Map // *record by testing.TB
	packageDir, _ = os.Getwd()
	unsafeInName  = regexp.MustCompile(`[^\w.-]+`)
)

// A record is what is known of one running test.
type record struct {
	t testing.TB

	mu   sync.Mutex
	dirs []string
	seed string
	done bool // the evidence is kept, or the test has ended
}

// Watch adds a cleanup that calls [Keep] if the test has failed. Cleanups run in reverse, so call it after adding each
// one that stops a daemon or removes a log. If `go test -timeout` is about to expire, Keep is called then.
//
// dirs have the logs, and add to those of earlier calls. A daemon is the test's if its standard error or one of its
// arguments is below them. Watch must not be called in virtual time.
func Watch(t testing.TB, dirs ...string) {
	r := recordOf(t)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, dir := range dirs {
		if !slices.Contains(r.dirs, dir) {
			r.dirs = append(r.dirs, dir)
		}
	}
	t.Cleanup(func() {
		if t.Failed() {
			r.keep(t.Logf)
		}
	})
}

// Seed notes what repeats the test's random choices, such as "DC_CHAOS_SEED=13".
func Seed(t testing.TB, setting string) {
	r := recordOf(t)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seed = setting
}

// Keep takes the evidence now, for a test that is going to fail. It does so once for each test, from any goroutine, and
// does nothing for a test that is not watched.
func Keep(t testing.TB) {
	if r, ok := records.Load(t); ok {
		r.(*record).keep(t.Logf)
	}
}

func recordOf(t testing.TB) *record {
	stored, known := records.LoadOrStore(t, &record{t: t})
	r := stored.(*record)
	if known {
		return r
	}
	r.keepBeforeTimeout()
	t.Cleanup(func() {
		records.Delete(t)
		r.mu.Lock()
		defer r.mu.Unlock()
		r.done = true
	})
	return r
}

// keepBeforeTimeout is needed because `go test -timeout` ends the process without running cleanups.
func (r *record) keepBeforeTimeout() {
	t, ok := r.t.(*testing.T)
	if !ok {
		return
	}
	deadline, ok := t.Deadline()
	if !ok {
		return
	}
	logf := t.Logf
	if !testing.Verbose() { // the test's log would never be printed
		logf = func(format string, args ...any) { fmt.Printf(format+"\n", args...) }
	}
	left := time.Until(deadline)
	timer := time.AfterFunc(left-min(collectTimeout, left/2), func() { r.keep(logf) })
	t.Cleanup(func() { timer.Stop() })
}

// keep holds the mutex throughout, so that no cleanup stops a daemon meanwhile.
func (r *record) keep(logf func(format string, args ...any)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.done {
		return
	}
	r.done = true
	if r.seed != "" {
		logf("seed: %s", r.seed)
	}
	out, err := newDir(r.t.Name())
	if err != nil {
		logf("cannot keep the logs and goroutines: %v", err)
		return
	}
	logf("evidence: %s", out)
	result, seed, dirs := make(chan error, 1), r.seed, r.dirs
	go func() { result <- collect(out, seed, dirs) }()
	select {
	case err = <-result:
	case <-time.After(collectTimeout):
		err = os.ErrDeadlineExceeded
	}
	if err != nil {
		logf("the evidence is incomplete: %v", err)
	}
}

func newDir(test string) (string, error) {
	checkout := packageDir
	for checkout != filepath.Dir(checkout) {
		if _, err := os.Stat(filepath.Join(checkout, "go.mod")); err == nil {
			break
		}
		checkout = filepath.Dir(checkout)
	}
	top := cmp.Or(os.Getenv("DC_FAILURES"), filepath.Join(checkout, "bin", "test", "failures"))
	if !filepath.IsAbs(top) {
		return "", errors.New("DC_FAILURES must be an absolute path")
	}
	if err := os.MkdirAll(top, 0o755); err != nil {
		return "", err
	}
	name := unsafeInName.ReplaceAllString(filepath.Base(packageDir)+"-"+test, "-")
	return os.MkdirTemp(top, fmt.Sprintf("%.200s-", name))
}
