package lockfs_test

import (
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/internal/restarttest"
	"missingos/fs/lockfs"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// restart restarts the daemon of node 1, whose clock advances by gap while none runs.
func (m *member) restart(t *testing.T, gap time.Duration, meanwhile func()) {
	t.Helper()
	must(t, m.lock.PrepareRestart(t.Context()))
	m.mount = restarttest.Restart(t, m.mount, func(left *handover.State) fs.Config {
		must(t, m.lock.Suspend(t.Context(), left))
		meanwhile()
		m.skew.Add(int64(gap))
		m.lock = client.NewLockAt(client.New(client.Config{Node: 1, Nodes: m.wire, Directory: m.wire}), m.now)
		m.lock.Resume(left)
		return fs.Config{
			Mountpoint: m.dir, Node: 1, Rooms: map[string]synth.Dir{"lock": lockfs.New(m.lock)},
			Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
		}
	})
}

// across runs a script that calls `pause` once, and does something at that point.
func (m *member) across(t *testing.T, script, want string, atPause func()) {
	t.Helper()
	fifo := t.TempDir() + "/fifo"
	must(t, unix.Mkfifo(fifo, 0o600))
	done := make(chan struct{})
	go func() {
		defer close(done)
		m.expect(t, strings.Replace(script, "pause", "read < "+fifo, 1), want)
	}()
	f, err := os.OpenFile(fifo, os.O_WRONLY, 0)
	must(t, err)
	atPause()
	must(t, f.Close())
	<-done
}

func TestLocksAndEphemeralFilesOutliveARestart(t *testing.T) {
	ms := members(t, 2)
	a, b := ms[0], ms[1]
	held := func() {
		b.expect(t, `mkdir -p gone/below
			for f in x s gone/below/x; do flock -n $f true || echo $f; done; flock -ns s ls e; rm -r gone`,
			"x\ns\ngone/below/x\nme")
	}
	a.across(t, `mkdir -p e gone/below; echo ephemeral > e/.dc/ctl
		exec 3>> x 4>> s 5> e/me 6>> gone/below/x; flock 3; flock -s 4; flock 6; rm -r gone
		token() { getfattr --only-values -n user.dc.fence x; }; before=$(token)
		pause
		[ $before = $(token) ] && echo same token; echo written >&3; cat x; stat -L -c %s /dev/fd/6
		flock -u 3; flock -n x echo free; flock -n 4 && echo converted`,
		"same token\nwritten\n0\nfree\nconverted", func() {
			a.restart(t, dc.JobRestartLease, held)
			a.restart(t, 0, held)
			held()
		})
	b.until(t, "flock -n s ls e && echo none", "none")
}

func TestAnFcntlLockKeepsItsOwnerAndAWaiterWaits(t *testing.T) {
	ms := members(t, 2)
	a, b := ms[0], ms[1]
	// No child is started while the descriptor is open: its exec would wait for a mount that this process serves.
	a.expect(t, "touch l", "")
	waiter := a.start(t, "until [ -e go ]; do sleep 0.05; done; flock l touch got")
	f, err := os.OpenFile(a.dir+"/lock/l", os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	must(t, unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}))
	_, err = b.lock.Create(t.Context(), "go", true, 0o666)
	must(t, err)
	queued := func() {
		for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
			if waiting, _, _ := b.lock.Holds(t.Context(), true, nil); len(waiting) == 1 {
				return
			}
		}
		t.Fatal("nobody waits for the lock")
	}
	queued()
	a.restart(t, 0, func() {})
	queued()
	must(t, unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_UNLCK}))
	must(t, waiter.Wait())
}

func TestAHolderIsStaleIfTheSuccessorComesTooLate(t *testing.T) {
	a := members(t, 1)[0]
	a.across(t, `echo old > l; exec 3>> l 4< l; flock 3
		pause
		{ echo new >&3; } 2>&1 | grep -o 'Stale file handle'; cat <&4`,
		"Stale file handle\nold", func() { a.restart(t, dc.RestartHold, func() {}) })
}

// A restart interrupts every blocking lock call, also one that has no other holder to wait for.
func TestAnInterruptedCallThatNeedNotWaitKeepsWhatItHad(t *testing.T) {
	for name, before := range map[string]func(*os.File) error{
		"a lock":       func(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_EX) },
		"a truncation": func(f *os.File) error { return f.Truncate(0) },
	} {
		t.Run(name, func(t *testing.T) {
			a := members(t, 1)[0]
			must(t, os.WriteFile(a.dir+"/lock/l", []byte("old"), 0o666))
			f, err := os.OpenFile(a.dir+"/lock/l", os.O_RDWR, 0)
			must(t, err)
			defer f.Close()
			must(t, a.lock.PrepareRestart(t.Context()))
			must(t, before(f))
			token, _ := a.lock.Fence(t.Context(), "l")
			a.wire.cut.Store(true)
			locked := make(chan error)
			go func() { locked <- unix.Flock(int(f.Fd()), unix.LOCK_EX) }()
			for a.wire.refused.Load() == 0 {
				time.Sleep(time.Millisecond)
			}
			time.AfterFunc(100*time.Millisecond, func() { a.wire.cut.Store(false) })
			a.restart(t, 0, func() {})
			must(t, <-locked)
			now, err := a.lock.Fence(t.Context(), "l")
			must(t, err)
			got, err := a.lock.Stat(t.Context(), "l")
			if err != nil || token != 0 && now != token || token == 0 && got.Size != 0 {
				t.Fatalf("got token %d after %d, and %d bytes, %v", now, token, got.Size, err)
			}
		})
	}
}
