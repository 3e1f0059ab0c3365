package kvfs_test

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/internal/restarttest"
	"missingos/fs/kvfs"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/lock"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/tests/need"
)

// A daemon serves /dc/kv with locks as node 1, and can be restarted. other is the same tree on node 2.
type daemon struct {
	t          *testing.T
	dir, other string
	store      *store
	lockGroup  wire

	mount *fs.Mounted
	locks *client.Lock
	tree  *kvfs.Tree
	stop  func()
}

func newDaemon(t *testing.T) *daemon {
	d, kind := &daemon{t: t, store: newStore(t), lockGroup: wire{rpc.NewLocal()}}, lock.New(lock.Config{}).Kind()
	kind.Register(d.lockGroup.Local)
	t.Cleanup(replica.NewMemory(group, kind).Close)
	otherLocks := d.newLocks(2)
	t.Cleanup(func() { _ = otherLocks.Close(context.Background()) })
	other, err := fs.Mount(d.config(filepath.Join(t.TempDir(), "dc"), 2, kvfs.NewWithLocks(d.store, otherLocks)))
	if err != nil {
		need.Missing(t, "a way to mount FUSE ("+err.Error()+")")
	}
	t.Cleanup(func() { d.must(other.Unmount(context.Background())) })
	d.mount, err = fs.Mount(d.open(filepath.Join(t.TempDir(), "dc"), nil))
	d.must(err)
	t.Cleanup(func() {
		d.must(d.mount.Unmount(context.Background()))
		d.must(d.locks.Close(context.Background()))
		d.stop()
	})
	d.dir, d.other = filepath.Join(d.mount.Path(), "kv"), filepath.Join(other.Path(), "kv")
	d.must(os.Mkdir(d.dir+"/t", 0o777))
	return d
}

func (d *daemon) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d *daemon) newLocks(node dc.NodeID) *client.Lock {
	return client.NewLock(client.New(client.Config{Node: node, Nodes: d.lockGroup, Directory: d.lockGroup}))
}

func (d *daemon) config(path string, node dc.NodeID, root synth.Dir) fs.Config {
	return fs.Config{
		Mountpoint: path, Node: node, Rooms: map[string]synth.Dir{"kv": root},
		Log: slog.New(slog.NewTextHandler(d.t.Output(), nil)),
	}
}

func (d *daemon) open(path string, left *handover.State) fs.Config {
	d.locks = d.newLocks(1)
	d.locks.Resume(left)
	tree := kvfs.NewTree(d.store, d.locks, left)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { tree.Run(ctx) })
	d.tree, d.stop = tree, func() { cancel(); running.Wait() }
	return d.config(path, 1, tree.Root())
}

// restart calls meanwhile when no daemon runs. If that returns false, the successor finds no open files.
func (d *daemon) restart(meanwhile func() (resume bool)) {
	d.must(d.locks.PrepareRestart(d.t.Context()))
	d.mount = restarttest.Restart(d.t, d.mount, func(left *handover.State) fs.Config {
		d.must(d.tree.Suspend(left))
		d.must(d.locks.Suspend(d.t.Context(), left))
		d.stop()
		resume := meanwhile()
		cfg := d.open(d.mount.Path(), left)
		if !resume {
			cfg.Inherited, _ = handover.New()
		}
		return cfg
	})
}

// across runs a script that calls `pause` once, and does something at that point.
func (d *daemon) across(script, want string, atPause func()) {
	fifo := d.t.TempDir() + "/fifo"
	d.must(unix.Mkfifo(fifo, 0o600))
	done := make(chan struct{})
	go func() {
		defer close(done)
		expect(d.t, d.dir, "cd t\n"+strings.Replace(script, "pause", "read < "+fifo+"\n", 1), want)
	}()
	f, err := os.OpenFile(fifo, os.O_WRONLY, 0)
	d.must(err)
	atPause()
	d.must(f.Close())
	<-done
}

func TestOpenRowsBehaveAsIfThereHadBeenNoRestart(t *testing.T) {
	const why = ` 2>&1 | grep -o 'Stale file handle\|File too large'`
	for name, c := range map[string]struct{ script, want string }{
		"a reader keeps its version": {
			`echo abcdef > r; exec 3< r; read -n3 x <&3; echo uvwxyz > r; pause cat <&3`, "def",
		},
		"a replacement goes on": {`echo old > r; exec 3> r; echo a >&3; pause echo b >&3; cat r`, "a\nb"},
		"a write in place": {
			`echo abcdef > r; exec 3<> r; read -n3 x <&3; pause printf X >&3; cat r`, "abcXef",
		},
		"a truncation by the write": {`echo long value > r; exec 3> r; pause echo a >&3; cat r`, "a"},
		"a truncation by the close": {
			`echo old > r; exec 3> r; pause exec 3>&-; while [ -s r ]; do sleep 0.01; done; echo empty`, "empty",
		},
		"no truncation under a lock": {`echo old > r; exec 3> r; flock 3; pause exec 3>&-; flock r cat r`, "old"},
		"an undo": {
			`echo old > r; exec 3> r; echo a >&3; pause head -c 2M /dev/zero 2> /dev/null >&3; exec 3>&-; cat r`, "old",
		},
		"a refused replacement": {
			`echo old > r; exec 3> r; head -c 2M /dev/zero 2> /dev/null >&3; pause { echo a >&3; }` + why + `; cat r`,
			"File too large\nold",
		},
		"a temporary file": {
			`echo old > r; set -C; exec 3> .tmp; echo a >&3; pause echo b >&3; exec 3>&-; mv .tmp r; cat r`, "a\nb",
		},
		"a removed row": {
			`mkdir d; echo abc > d/r; exec 3<> d/r; read -n1 x <&3; rm -r d; pause read x <&3; echo $x
			stat -L -c %s /dev/fd/3; { echo a >&3; }` + why, "bc\n4\nStale file handle",
		},
		"a renamed row": {
			`echo abc > r; exec 3< r; read -n1 x <&3; mv r s; pause read x <&3; echo $x`, "bc",
		},
		"another row of the name": {
			`exec 3> r; echo a >&3; echo other > s; mv s r; pause { echo b >&3; }` + why + `; cat r`,
			"Stale file handle\nother",
		},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDaemon(t)
			d.across(c.script, c.want, func() {
				for range 2 {
					d.restart(func() bool { return true })
				}
			})
		})
	}
}

func TestRowLocksOutliveARestart(t *testing.T) {
	d := newDaemon(t)
	held := func() bool {
		expect(t, d.other, `cd t; for f in x s; do flock -n $f true || echo $f; done; flock -ns s echo shared`,
			"x\ns\nshared")
		return true
	}
	d.across(`echo 1 > x; exec 3< x 4>> s 5>> s; flock 3; flock -s 4; flock -s 5; read n <&3; pause
		flock -n x true || echo held here; echo $((n + 1)) > x; flock -u 3; flock -u 4
		flock -n `+d.other+`/t/x cat x; flock -n `+d.other+`/t/s true || echo still shared
		flock -u 5; flock -n `+d.other+`/t/s echo free`,
		"held here\n2\nstill shared\nfree", func() {
			d.restart(held)
			d.restart(held)
			held()
		})
}

func TestLocksOnRangesOutliveARestart(t *testing.T) {
	d := newDaemon(t)
	open := func(dir string) *os.File {
		f, err := os.OpenFile(dir+"/t/r", os.O_RDWR|os.O_CREATE, 0o666)
		d.must(err)
		t.Cleanup(func() { f.Close() })
		return f
	}
	lock := func(f *os.File, how int16, start int64) error {
		return unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: how, Start: start, Len: 10})
	}
	a, b, remote := open(d.dir), open(d.dir), open(d.other)
	d.must(lock(a, unix.F_WRLCK, 0))
	d.must(lock(b, unix.F_RDLCK, 10))
	d.restart(func() bool { return true })
	for i, err := range []error{lock(b, unix.F_RDLCK, 5), lock(a, unix.F_WRLCK, 15), lock(remote, unix.F_RDLCK, 0)} {
		if err != unix.EAGAIN {
			t.Errorf("conflict %d: got %v", i, err)
		}
	}
	d.must(lock(b, unix.F_RDLCK, 20))
	d.must(lock(a, unix.F_UNLCK, 0))
	d.must(lock(remote, unix.F_RDLCK, 0))
}

func TestTheLockOfARowThatIsNotResumedIsReleased(t *testing.T) {
	d := newDaemon(t)
	f, err := os.Create(d.dir + "/t/r")
	d.must(err)
	defer f.Close()
	d.must(unix.Flock(int(f.Fd()), unix.LOCK_EX))
	d.restart(func() bool { return false })
	for _, dir := range []string{d.dir, d.other} {
		g, err := os.Open(dir + "/t/r")
		d.must(err)
		for end := time.Now().Add(time.Minute); unix.Flock(int(g.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil; {
			if time.Sleep(10 * time.Millisecond); time.Now().After(end) {
				t.Fatal("the lock is still held in", dir)
			}
		}
		d.must(g.Close())
	}
	if _, err := f.WriteString("late"); err == nil {
		t.Error("a write through the lost descriptor has succeeded")
	}
}
