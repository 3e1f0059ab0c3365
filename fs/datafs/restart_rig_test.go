package datafs_test

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/datafs"
	"missingos/fs/internal/restarttest"
	"missingos/fs/synth"
	"missingos/srv/data/datatest"
	"missingos/srv/data/writeback"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/work"
	"missingos/tests/need"
)

// A restartingNode is node 2, whose mount outlives its daemons. Use its files through package unix, and start no
// process while it is between two daemons.
type restartingNode struct {
	c           *datatest.Cluster
	data, other string // the latter is node 1's
	dir, marks  string
	full        atomic.Bool // commits fail
	noLookups   atomic.Bool // they are unavailable
	settle      func()      // of the last restart, if holdSettled is set
	holdSettled bool
	slowFile    file.Ino                            // the next daemons take long to open and stat it; optional
	failedTree  file.Ino                            // in which the next crash loses changes with write-back; optional
	wrap        func(*datafs.FS) fuse.RawFileSystem // for the next daemons; optional

	*generation
	mounted *fs.Mounted
	table   *handover.Table
	tasks   []*taskMount
	host    atomic.Pointer[work.Attempt] // the task without a sandbox that all callers belong to, or nil
}

// A generation is one daemon.
type generation struct {
	service *writeback.Cache
	door    *synth.Door
	files   *datafs.FS
	closer  io.Closer
}

type fullService struct {
	*writeback.Cache
	full, noLookups *atomic.Bool
	slowFile        file.Ino
}

func (s fullService) delay(ino file.Ino) {
	if ino == s.slowFile {
		time.Sleep(300 * time.Millisecond)
	}
}

func (s fullService) Open(ctx context.Context, ino file.Ino, access uint32) (file.Content, error) {
	s.delay(ino)
	return s.Cache.Open(ctx, ino, access)
}

func (s fullService) Stat(ctx context.Context, ino file.Ino, access uint32) (file.Attr, error) {
	s.delay(ino)
	return s.Cache.Stat(ctx, ino, access)
}

func (s fullService) Lookup(ctx context.Context, dir file.Ino, name string) (file.Attr, error) {
	if s.noLookups.Load() {
		return file.Attr{}, dc.Errorf(dc.Unavailable, "lookup", name, "the test says so")
	}
	return s.Cache.Lookup(ctx, dir, name)
}

func (s fullService) Commit(ctx context.Context, c file.Commit) (file.Attr, error) {
	if s.full.Load() {
		return file.Attr{}, dc.Errorf(dc.NoSpace, "commit", "", "the test says so")
	}
	return s.Cache.Commit(ctx, c)
}

func newRestartingNode(t *testing.T, opts ...datatest.Option) *restartingNode {
	t.Helper()
	needKernelCache(t)
	if _, err := os.Stat("/dev/fuse"); err != nil || os.Geteuid() != 0 {
		need.Missing(t, "FUSE and root")
	}
	n := &restartingNode{c: datatest.New(t, 3, opts...), dir: t.TempDir(), marks: t.TempDir() + "/marks"}
	n.data, n.other = n.dir+"/data", mount(t, n.c, 1)
	var err error
	n.table, err = handover.NewTable()
	check(t, err)
	n.generation = n.newGeneration(nil)
	n.mounted, err = fs.Mount(n.config(t))
	check(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		check(t, errors.Join(n.mounted.Unmount(ctx), n.files.Close(ctx), n.closer.Close(), n.table.Close()))
	})
	return n
}

// newGeneration closes copies of the test's descriptors, so the mount must be served.
func (n *restartingNode) newGeneration(inherited *handover.State) *generation {
	g := &generation{service: n.c.Files(2), door: synth.NewDoor(2, nil)}
	g.files = datafs.New(datafs.Config{
		Service: fullService{g.service, &n.full, &n.noLookups, n.slowFile}, Path: n.data, Door: g.door, Node: 2,
		Inherited: inherited, QuietPages: true,
	})
	return g
}

func (n *restartingNode) config(t *testing.T) fs.Config {
	t.Helper()
	var err error
	check(t, n.service.Recover(n.marks+".writeback"))
	n.closer, err = n.files.Recover(n.marks, func(*work.Attempt) {})
	check(t, err)
	var data fuse.RawFileSystem = n.files
	if n.wrap != nil {
		data = n.wrap(n.files)
	}
	return fs.Config{
		Mountpoint: n.dir, Node: 2, Door: n.door, Data: data, DataControl: n.files.Control, DataGuest: n.files.Guest,
		KillPriv: true, Table: n.table,
	}
}

func (n *restartingNode) AnyHostTask() bool                { return true }
func (n *restartingNode) HostAttempt(uint32) *work.Attempt { return n.host.Load() }

// runHostTask makes the test a task without a sandbox.
func (n *restartingNode) runHostTask() {
	n.host.Store(&work.Attempt{Job: 9, Number: 1})
	n.files.FollowHostTask(&synth.Guest{Attempt: n.host.Load()}, n)
}

func (n *restartingNode) runTask(t *testing.T) *taskMount {
	t.Helper()
	return n.runGuest(t, &synth.Guest{})
}

func (n *restartingNode) runGuest(t *testing.T, g *synth.Guest) *taskMount {
	t.Helper()
	m := &taskMount{device: open(t, "/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0), guest: g}
	g.Attempt = &work.Attempt{Job: uint64(len(n.tasks) + 1), Number: 1}
	dir, options := t.TempDir(), "rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions,fd="
	check(t, unix.Mount("dc", dir, "fuse.dc", 0, options+strconv.Itoa(m.device)))
	m.data, g.Root, n.tasks = dir+"/data", dir, append(n.tasks, m)
	n.serve(t, m, nil)
	refusePolls(t, dir)
	t.Cleanup(func() {
		if slices.Contains(n.tasks, m) {
			check(t, unix.Unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH))
			m.served.Close()
		}
	})
	return m
}

func (n *restartingNode) serve(t *testing.T, m *taskMount, left []byte) {
	t.Helper()
	var err error
	m.served, err = n.mounted.Serve(m.device, m.guest, left, func(bool) error { return nil })
	check(t, err)
}

// restart is a planned one. gap runs while the node has no daemon.
func (n *restartingNode) restart(t *testing.T, gap func()) { t.Helper(); n.replace(t, true, gap) }

// crash leaves only marks and records. Set full before, or buffered writes are published.
func (n *restartingNode) crash(t *testing.T, gap func()) { t.Helper(); n.replace(t, false, gap) }

func (n *restartingNode) replace(t *testing.T, planned bool, gap func()) {
	t.Helper()
	ctx, old := t.Context(), n.generation
	nodeWide, settle := handover.New()
	n.c.Reconnect(2)
	next := n.newGeneration(nodeWide)
	if planned {
		old.files.PrepareRestart(ctx)
		check(t, old.service.PrepareRestart(ctx))
		old.files.PrepareUnmount()
	}
	marks, err := os.ReadFile(n.marks)
	check(t, err)
	legacies, adopted := map[*taskMount][]byte{}, func() {}
	n.mounted = restarttest.Restart(t, n.mounted, func(left *handover.State) fs.Config {
		for _, m := range n.tasks {
			if legacy := m.served.Close(); planned {
				legacies[m] = legacy
			}
		}
		if err := errors.Join(old.files.Close(ctx), old.service.Stop(ctx)); !n.full.Swap(false) {
			check(t, err)
		}
		if planned {
			check(t, errors.Join(old.files.SaveLosses(nodeWide), old.service.Suspend(ctx, nodeWide)))
		} else {
			check(t, os.WriteFile(n.marks, marks, 0o600))
			left, _ = handover.New()
			if n.failedTree != 0 { // which leaves the same record as changes in the log
				old.service.Fail(n.failedTree, errors.New("the test says so"))
				n.failedTree = 0
			}
		}
		old.service.Close()
		fd, err := unix.FcntlInt(uintptr(n.table.Descriptor()), unix.F_DUPFD_CLOEXEC, 0)
		check(t, errors.Join(err, old.closer.Close(), n.table.Close()))
		if gap != nil {
			gap()
		}
		n.table, err = handover.OpenTable(fd)
		check(t, err)
		n.generation, adopted = next, left.Resuming()
		n.service.Resume(nodeWide)
		cfg := n.config(t)
		cfg.Inherited = left
		return cfg
	})
	for _, m := range n.tasks {
		m.guest.Adopted = true
		n.serve(t, m, legacies[m])
	}
	if n.host.Load() != nil {
		n.files.FollowHostTask(&synth.Guest{Attempt: n.host.Load(), Adopted: true}, n)
	}
	n.files.TasksAdopted()
	if adopted(); n.holdSettled {
		n.settle = settle
	} else {
		settle()
	}
}

func (n *restartingNode) changeLeader() {
	for _, g := range n.c.Groups {
		g.Resign()
		g.Lead()
	}
}

func (n *restartingNode) wantLost(t *testing.T, a *work.Attempt, lost bool) {
	t.Helper()
	if reason := n.files.Lost(a); (reason != "") != lost {
		t.Errorf("task %s is lost for %q; want lost: %v", a.Name(), reason, lost)
	}
}

// eachUser runs a test as a task with a sandbox and as one without.
func eachUser(t *testing.T, test func(t *testing.T, n *restartingNode, data string, a *work.Attempt)) {
	t.Run("sandbox", func(t *testing.T) {
		n := newRestartingNode(t)
		m := n.runTask(t)
		test(t, n, m.data, m.guest.Attempt)
	})
	t.Run("host", func(t *testing.T) {
		n := newRestartingNode(t)
		n.runHostTask()
		test(t, n, n.data, n.host.Load())
	})
}

// eachEnd runs a test with a planned restart and with a crash.
func eachEnd(t *testing.T, test func(t *testing.T, n *restartingNode, end func(*testing.T, func()))) {
	t.Run("restart", func(t *testing.T) { n := newRestartingNode(t); test(t, n, n.restart) })
	t.Run("crash", func(t *testing.T) { n := newRestartingNode(t); test(t, n, n.crash) })
}
