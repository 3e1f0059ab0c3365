package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"missingos/fs/datafs/crashtest"
	"missingos/srv/data/datatest"
	"missingos/srv/data/writeback"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// A holder is node 2 of a cluster of its own, with a tree that has write-back. It can be cut off before any batch.
type holder struct {
	c         *datatest.Cluster
	a, b      string       // the tree on the holder and on another node
	batches   atomic.Int64 // how many more get through
	lossy     atomic.Bool  // every other batch loses its reply
	impatient atomic.Bool
	silent    chan struct{}
	cutOff    func()
	changing  sync.Mutex // delays the cut until the change to be lost is complete
}

func newHolder(t *testing.T, opts ...datatest.Option) *holder {
	h := &holder{silent: make(chan struct{})}
	h.batches.Store(math.MaxInt64)
	h.cutOff = sync.OnceFunc(func() {
		h.changing.Lock()
		defer h.changing.Unlock()
		h.c.Deafen(2, true)
		close(h.silent)
	})
	line := func(from, _ dc.NodeID, cc grpc.ClientConnInterface) grpc.ClientConnInterface {
		if from != 2 {
			return cc
		}
		return holderConn{cc, h}
	}
	h.c = datatest.New(t, 3, append(opts, datatest.Over(line))...)
	h.a, h.b = mountOf(t, impatient{h.c.Files(2), h}, 2)+"/tree", mount(t, h.c, 1)+"/tree"
	crashtest.Prepare(t, h.a)
	t.Cleanup(crashtest.WantWriteBack(t, h.a))
	t.Cleanup(h.reconnect)
	t.Cleanup(func() {
		if t.Failed() {
			causes, err := os.ReadFile(filepath.Join(h.a, "../../.dc/errors"))
			t.Logf("the holder's .dc/errors (%v):\n%s", err, causes)
		}
	})
	return h
}

func (h *holder) reconnect() {
	h.batches.Store(math.MaxInt64)
	h.c.Deafen(2, false)
}

// lose makes one change in memory that never reaches the leader, and waits until the holder is cut off.
func (h *holder) lose(t *testing.T, change func() error) {
	t.Helper()
	check(t, crashtest.Sync(h.a))
	func() {
		h.changing.Lock()
		defer h.changing.Unlock()
		h.batches.Store(0)
		check(t, change())
	}()
	h.awaitCutOff(t)
}

func (h *holder) awaitCutOff(t *testing.T) {
	t.Helper()
	select {
	case <-h.silent:
	case <-time.After(time.Minute):
		t.Fatal("the holder sent too few batches")
	}
}

type holderConn struct {
	grpc.ClientConnInterface
	h *holder
}

func (c holderConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	var batch command.DataBatch // one without changes ends a session, which can happen at any time
	q, _ := args.(*dcpb.DataWriteBackRequest)
	if command.Unmarshal(q.GetBatch(), &batch) != nil || len(batch.Changes) == 0 {
		return c.ClientConnInterface.Invoke(ctx, method, args, reply, opts...)
	}
	left := c.h.batches.Add(-1)
	if left < 0 {
		c.h.cutOff()
	}
	err := c.ClientConnInterface.Invoke(ctx, method, args, reply, opts...)
	if c.h.lossy.Load() && left%2 == 0 {
		return dc.Errorf(dc.Unavailable, "call", "", "the reply was lost")
	}
	return err
}

// Each of these waits for a delegation to expire, so they run at once. They do not use t.Parallel, which would let
// other tests start processes that inherit, and flush, descriptors of a node that is cut off.
func TestWriteBackOfANodeThatIsCutOff(t *testing.T) {
	var all sync.WaitGroup
	defer all.Wait()
	turns := make(chan struct{}, 16)
	run := func(name string, groups int, test func(*testing.T, *holder)) {
		turns <- struct{}{}
		all.Go(func() {
			defer func() { <-turns }()
			t.Run(name, func(t *testing.T) { test(t, newHolder(t, datatest.Groups(groups))) })
		})
	}
	for name, test := range cutOffTests {
		run(name, 1, test)
	}
	run("open files", 3, writesToOpenFilesKeepTheirOrder)
	for seed := range sized(4, 60) {
		groups := 1 + seed%2*2
		run(fmt.Sprintf("prefix %d in %d groups", seed, groups), groups, func(t *testing.T, h *holder) {
			batches := 2 + seed%7
			h.wantPrefix(t, crashtest.New(uint64(seed), 250*batches), groups*batches)
		})
	}
}

// wantPrefix cuts the holder off after some batches of w. The tree must be a prefix then, and also after its return.
func (h *holder) wantPrefix(t *testing.T, w *crashtest.Workload, batches int) {
	h.batches.Store(int64(batches))
	ended := make(chan error, 1)
	go func() { ended <- w.Run(t.Context(), h.a) }()
	select {
	case <-h.silent:
	case err := <-ended:
		t.Fatalf("the workload ended before the fault: %v", err)
	}
	kept, err := w.Check(h.b, w.Synced())
	t.Logf("%d steps were made, %d synced and %d kept", w.Done(), w.Synced(), kept)
	h.reconnect()
	t.Logf("the workload ended with %v", <-ended)
	check(t, err)
	for _, dir := range []string{h.b, h.a} {
		if _, err = w.Check(dir, max(kept, w.Synced())); err != nil {
			t.Fatalf("after the node's return: %v", err)
		}
	}
}

// A batch has changes of one group only, so the first one ends between two of the files.
func writesToOpenFilesKeepTheirOrder(t *testing.T, h *holder) {
	paths := []string{"/a/f", "/b/f", "/c/f", "/d/f"}
	var fds []int
	for _, path := range paths {
		fds = append(fds, open(t, h.a+path, unix.O_CREAT|unix.O_WRONLY, 0o644))
	}
	check(t, crashtest.Sync(h.a))
	h.batches.Store(1)
	for _, fd := range slices.Repeat(fds, 3) {
		if _, err := unix.Write(fd, []byte("x")); err != nil {
			break // it is cut off already
		}
	}
	h.awaitCutOff(t)
	defer h.reconnect()
	var sizes []int64
	for _, path := range slices.Backward(paths) {
		sizes = append(sizes, stat(t, h.b+path).Size)
	}
	if !slices.IsSorted(sizes) || slices.Max(sizes) > sizes[0]+1 {
		t.Errorf("from the last file to the first the sizes are %v, which no prefix of the writes gives", sizes)
	}
}

// keptAfter is a test that nothing is lost if the holder is cut off once commit has returned.
func keptAfter(commit func(t *testing.T, dir string)) func(*testing.T, *holder) {
	return func(t *testing.T, h *holder) {
		write(t, h.a+"/c/old", "unchanged")
		check(t, crashtest.Sync(h.a))
		put(t, open(t, h.a+"/a/open", unix.O_CREAT|unix.O_WRONLY, 0o644), "small")
		write(t, h.a+"/b/closed", pattern(100_000))
		commit(t, h.a)
		h.cutOff()
		defer h.reconnect()
		h.c.Cut(2, true)
		wantContent(t, h.b+"/a/open", "small")
		wantContent(t, h.b+"/b/closed", pattern(100_000))
	}
}

var cutOffTests = map[string]func(*testing.T, *holder){
	"fsync of another file":      keptAfter(func(t *testing.T, dir string) { check(t, crashtest.Sync(dir+"/c/old")) }),
	"fsync of another directory": keptAfter(func(t *testing.T, dir string) { check(t, crashtest.Sync(dir+"/d")) }),
	"writeback off":              keptAfter(func(t *testing.T, dir string) { crashtest.SetWriteBack(t, dir, "off") }),
	"a write with O_SYNC": keptAfter(func(t *testing.T, dir string) {
		put(t, open(t, dir+"/c/old", unix.O_WRONLY|unix.O_APPEND|unix.O_SYNC, 0), "more")
	}),
	"the flush for a backup or a task": func(t *testing.T, h *holder) {
		keptAfter(func(t *testing.T, _ string) { check(t, h.c.Files(2).Flush(t.Context())) })(t, h)
	},
	"no fsync and no look": keptAfter(func(t *testing.T, dir string) {
		eventually(t, func() error {
			if n := crashtest.Count(t, dir).Pending; n > 0 {
				return fmt.Errorf("%d changes are pending", n)
			}
			return nil
		})
	}),
	"lost replies double nothing": func(t *testing.T, h *holder) {
		h.lossy.Store(true)
		w := crashtest.New(1, 300)
		check(t, w.Run(t.Context(), h.a))
		_, err := w.Check(h.b, w.Done())
		check(t, err)
	},
	"it overwrites nothing and fsync reports the loss": func(t *testing.T, h *holder) {
		fd := open(t, h.a+"/f", unix.O_CREAT|unix.O_RDWR, 0o644)
		h.lose(t, func() error { return pwrite(fd, "stale", 0) })
		write(t, h.b+"/f", "later")
		h.reconnect()
		if unix.Fsync(fd) == nil {
			t.Error("fsync reported no loss")
		}
		wantContent(t, h.a+"/f", "later")
		wantContent(t, h.b+"/f", "later")
	},
	"fsync of a lost directory fails": func(t *testing.T, h *holder) {
		var fd int
		h.lose(t, func() (err error) {
			if err = os.Mkdir(h.a+"/a/lost", 0o755); err == nil {
				fd = open(t, h.a+"/a/lost", unix.O_RDONLY, 0)
			}
			return err
		})
		list(t, h.b+"/a")
		h.reconnect()
		wantErr(t, unix.Fsync(fd), unix.EIO)
	},
	"a tree refuses changes until the loss is acknowledged": func(t *testing.T, h *holder) {
		crashtest.Prepare(t, h.a+"2")
		fd := open(t, h.a+"/b/old", unix.O_CREAT|unix.O_WRONLY, 0o644)
		h.lose(t, func() error { return os.Mkdir(h.a+"/a/lost", 0o755) })
		list(t, h.b+"/a")
		h.reconnect()
		check(t, crashtest.Sync(h.a+"2"))
		write(t, h.a+"2/f", "another tree works")
		for _, setting := range []string{"on", "off"} {
			h.c.Oversleep(2, time.Minute)
			crashtest.SetWriteBack(t, h.b, setting)
			wantErr(t, crashtest.Sync(h.a), unix.EIO)
			wantErr(t, unix.Unlink(h.a+"/b/old"), unix.EIO)
			wantErr(t, pwrite(fd, "later", 0), unix.EIO)
			wantErr(t, unix.Rename(h.a+"2/f", h.a+"/f"), unix.EIO)
			wantErr(t, unix.Rename(h.a, h.a+"-done"), unix.EIO)
			wantErr(t, os.WriteFile(h.a+"/b/.dc/ctl", []byte("writeback on\n"), 0), unix.EIO)
		}
		eventually(t, func() error {
			if got := crashtest.Count(t, h.a).Failed; !slices.Equal(got, []string{"data/tree"}) {
				return fmt.Errorf("the failed trees are %q", got)
			}
			return nil
		})
		crashtest.SetWriteBack(t, h.a, "on")
		write(t, h.a+"/a/lost", "the tree works again")
		check(t, crashtest.Sync(h.a))
		wantContent(t, h.b+"/a/lost", "the tree works again")
	},
	"the original of a lost copy is not removed": func(t *testing.T, h *holder) {
		write(t, h.a+"/a/old", "precious")
		h.lose(t, func() error { return os.Link(h.a+"/a/old", h.a+"/a/new") })
		list(t, h.b+"/a")
		h.reconnect()
		wantErr(t, unix.Unlink(h.a+"/a/old"), unix.EIO)
		wantErr(t, os.WriteFile(h.a+"/a/.dc/ctl", []byte("remove-tree old\n"), 0), unix.EIO)
		wantContent(t, h.b+"/a/old", "precious")
	},
	"a change that waits during the outage does not outlast the loss": func(t *testing.T, h *holder) {
		write(t, h.a+"/a/old", "precious")
		dir := open(t, h.a+"/a", unix.O_RDONLY, 0)
		h.lose(t, func() error { return unix.Mkdirat(dir, "lost", 0o755) })
		h.c.Oversleep(2, time.Second) // its leases on the directories above end, and its delegation does not
		removed := make(chan error, 1)
		go func() { removed <- unix.Unlinkat(dir, "old", 0) }()
		list(t, h.b+"/a")
		h.reconnect()
		wantErr(t, <-removed, unix.EIO)
		wantErr(t, crashtest.Sync(h.a), unix.EIO)
		wantContent(t, h.b+"/a/old", "precious")
	},
	"a file that lost its content replaces no other": func(t *testing.T, h *holder) {
		write(t, h.a+"/f", "good")
		f, err := os.Create(h.a + "/tmp")
		check(t, err)
		h.lose(t, func() error { _, err := f.WriteString("better"); return errors.Join(err, f.Close()) })
		list(t, h.b)
		h.reconnect()
		for _, later := range []time.Duration{0, time.Minute, 0} {
			h.c.Oversleep(2, later)
			wantErr(t, os.Rename(h.a+"/tmp", h.a+"/f"), unix.EIO)
		}
		wantContent(t, h.b+"/f", "good")
	},
}

// impatient gives up on appends at once while the holder is cut off, as it would after dc.OpTimeout.
type impatient struct {
	*writeback.Cache
	h *holder
}

func (s impatient) Append(ctx context.Context, a file.Append) (file.Attr, int64, error) {
	if s.h.impatient.Load() && s.h.batches.Load() < 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 0)
		defer cancel()
	}
	return s.Cache.Append(ctx, a)
}

func TestAnAppendThatWaitedForWriteBackInVainIsKept(t *testing.T) {
	h := newHolder(t)
	h.impatient.Store(true)
	fd := open(t, h.a+"-plain", unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND, 0o644)
	put(t, fd, "kept")
	h.lose(t, func() error { return os.Mkdir(h.a+"/a/late", 0o755) })
	reconnect := time.AfterFunc(time.Second, h.reconnect) // if the append was published earlier, fsync waits
	defer reconnect.Stop()
	_ = unix.Fsync(fd)
	h.reconnect()
	check(t, unix.Fsync(fd))
	wantContent(t, h.b+"-plain", "kept")
}

// The mount then knows no attributes of the file.
func TestPagesAreDroppedAfterALossWhileTheNodeIsCutOff(t *testing.T) {
	dir, room := mountRoom(t, datatest.New(t, 1).Files(1), 1)
	write(t, dir+"/f", pattern(100_000))
	ino := file.Ino(stat(t, dir+"/f").Ino)
	_, err := spliced(t, open(t, dir+"/f", unix.O_RDONLY, 0), 0)
	check(t, err)
	check(t, room.DropPagesAfterLoss(t.Context(), ino))
	wantContent(t, dir+"/f", pattern(100_000))
}
