package datafs

import (
	"context"
	"errors"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/fuseattr"
	"missingos/fs/datafs/internal/host"
	"missingos/fs/internal/selfcall"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A pageDropper has the kernel drop its pages of a file, by opening the file through the mount (see [FS.Open]).
//
// FUSE's notification for that would be plainer, and can make the daemon unkillable. Dropping waits, deaf to signals, for pages that are being read. If the daemon
// is killed then, those reads end only when /dev/fuse is closed, and the waiting thread keeps it open. So it is done by a thread with a table of
// descriptors of its own, which does not have /dev/fuse. That thread alone finds files by their numbers, under pagesName.
type pageDropper struct {
	mountThread
	root string // where the connection is mounted

	start sync.Once
	life  context.Context // nil if it was closed before its start
	stop  context.CancelFunc

	probe     sync.Once // see canDropPages
	reachable bool
}

// A mountThread makes system calls on the daemon's own mount, one at a time, without holding /dev/fuse. With
// Config.Shim it is a child process, which is started for the first call.
type mountThread struct {
	thread atomic.Uint32 // 0 while there is none
	busy   atomic.Bool
	calls  chan mountCall
}

// is tells whether a request comes from the thread.
func (t *mountThread) is(thread uint32) bool { return thread != 0 && thread == t.thread.Load() }

// CallsMount tells whether the daemon waits for a call of its own on this connection, which must then be served.
func (f *FS) CallsMount() bool { return f.pages.busy.Load() || !f.guest && f.walker.busy.Load() }

type mountCall struct {
	call selfcall.Call
	done chan error
}

const pagesName = ".dc-pages-"

// startThread starts t, which ends with ctx.
func (f *FS) startThread(ctx context.Context, t *mountThread) {
	ready := make(chan struct{})
	t.calls = make(chan mountCall)
	if f.cfg.Shim != nil && len(*f.cfg.Shim) > 0 {
		f.done.Go(func() { f.forwardCalls(ctx, t) })
		return
	}
	f.done.Go(func() { f.serveCalls(ctx, t, ready) })
	<-ready
}

// forwardCalls has a child process make the calls, and replaces one that has ended.
func (f *FS) forwardCalls(ctx context.Context, t *mountThread) {
	var child *selfcall.Process
	stop := func() {
		if child != nil {
			f.door.Disown(t.thread.Swap(0))
			child.Stop()
			child = nil
		}
	}
	defer stop()
	forward := func(call selfcall.Call) (err error) {
		if child == nil {
			if child, err = selfcall.Start(*f.cfg.Shim); err != nil {
				return err
			}
			f.door.Own(child.Thread())
			t.thread.Store(child.Thread())
		}
		t.busy.Store(true)
		defer t.busy.Store(false)
		if err = child.Do(ctx, call); err != nil && !errors.As(err, new(unix.Errno)) {
			stop()
		}
		return err
	}
	for {
		select {
		case <-ctx.Done():
			return
		case c := <-t.calls:
			err := forward(c.call)
			if child == nil && ctx.Err() == nil { // it was killed
				err = forward(c.call)
			}
			c.done <- err
		}
	}
}

// serveCalls is the thread. It closes ready when it has begun.
func (f *FS) serveCalls(ctx context.Context, t *mountThread, ready chan struct{}) {
	runtime.LockOSThread()              // never unlocked: the thread ends with the goroutine
	if unix.Gettid() == unix.Getpid() { // but for the first, which is also what /proc/self shows: it is kept busy until another is found
		f.done.Go(func() { f.serveCalls(ctx, t, ready) })
		<-ready
		runtime.UnlockOSThread()
		return
	}
	if err := leaveDescriptors(); err != nil {
		f.cfg.Log.Warn("if this daemon is killed while files are locked, its mount may need umount -f", "err", err)
	}
	t.thread.Store(uint32(unix.Gettid()))
	f.door.Own(t.thread.Load())
	close(ready)
	for {
		select {
		case <-ctx.Done():
			return
		case call := <-t.calls:
			t.busy.Store(true)
			fd, err := host.Open(call.call)
			t.busy.Store(false)
			call.done <- err // before Linux 5.16, a close waits for the inode's lock, which the caller may hold
			if err == nil {
				_ = unix.Close(fd)
			}
		}
	}
}

// open blocks until the thread has opened a file, or ctx ends. The thread then closes the file.
func (t *mountThread) open(ctx context.Context, do selfcall.Call) error {
	call := mountCall{do, make(chan error, 1)}
	select {
	case t.calls <- call:
	case <-ctx.Done():
	}
	select {
	case err := <-call.done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// leaveDescriptors leaves the calling thread only those descriptors that Go's runtime may use on any thread: the standard ones, and its poller's.
func leaveDescriptors() error {
	time.AfterFunc(time.Hour, func() {}).Stop() // the poller is made for the first timer, if not before
	if err := unix.Unshare(unix.CLONE_FILES); err != nil {
		return err
	}
	const dir = "/proc/thread-self/fd/"
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		fd, _ := strconv.Atoi(e.Name())
		if target, err := os.Readlink(dir + e.Name()); err == nil && fd > unix.Stderr && !strings.HasPrefix(target, "anon_inode:[event") {
			_ = unix.Close(fd)
		}
	}
	return err
}

// LookupDropped answers a lookup in the connection's root, if the name is one that only the dropper finds.
func (f *FS) LookupDropped(
	cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut,
) (_ fuse.Status, answered bool) {
	number, answered := strings.CutPrefix(name, pagesName)
	ino, err := strconv.ParseUint(number, 10, 64)
	if !answered || err != nil || !f.pages.is(h.Pid) {
		return fuse.ENOENT, answered
	}
	a, st := f.statDropped(cancel, h, file.Ino(ino))
	fuseattr.FillEntry(f.door.Guest(), out, a)
	return st, true
}

// statDropped gives the attributes for a request of the dropper.
func (f *FS) statDropped(cancel <-chan struct{}, h *fuse.InHeader, ino file.Ino) (file.Attr, fuse.Status) {
	ctx, stop := f.req.Context(cancel, h, f.req.Timeout())
	defer stop()
	n := f.open(ino)
	if n != nil {
		ctx, _ = n.asUser(ctx)
	}
	var a file.Attr
	var err error
	if n != nil && n.cutOff.Load() { // the kernel asks again before it uses them for anybody else
		a = n.saw(n.attr())
	} else if a, err = f.cfg.Service.Stat(ctx, ino, 0); err == nil && n != nil {
		a, err = n.settled(ctx, a)
	}
	if err == nil && n != nil {
		if p := n.pages.Conn(f); p != nil && p.Withholds() {
			f.kernel.Discard(ino)
			return a, f.req.Status(ctx, err)
		}
	}
	if err == nil {
		f.kernel.Told(h.Pid, a)
	}
	return a, f.req.Status(ctx, err)
}

// dropPagesOf blocks until the pages are gone, or ctx ends. The caller must hold nothing that a request of the kernel
// may wait for. wake is as in a selfcall.Call.
func (f *FS) dropPagesOf(ctx context.Context, ino file.Ino, wake ...int) error {
	if !f.reachesPages() {
		return dropError(ino, errors.New("the daemon cannot reach the task's mount"))
	}
	p := &f.pages
	p.start.Do(func() { // few tasks ever need it
		p.life, p.stop = context.WithCancel(f.life)
		f.startThread(p.life, &p.mountThread)
	})
	if p.life == nil {
		return dropError(ino, errors.New("the connection is no longer served"))
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.life, cancel)()
	name := strconv.AppendUint([]byte(pagesName), uint64(ino), 10)
	err := p.open(ctx, selfcall.Call{Dir: []byte(p.root), Name: name, Wake: wake})
	// A daemon that is not root cannot open what its user may not read: there the kernel's own check has to do.
	if errors.Is(err, unix.EACCES) && os.Geteuid() != 0 {
		return nil
	}
	if err == nil && wake == nil {
		f.task.Load().DroppedPages(ino)
	}
	return dropError(ino, err)
}

// close ends the dropper of a task's connection.
func (p *pageDropper) close() {
	if p.start.Do(func() {}); p.stop != nil {
		p.stop()
	}
}

func dropError(ino file.Ino, cause error) error {
	if cause == nil {
		return nil
	}
	return dc.Errorf(dc.Unavailable, "", ino.String(), "the kernel has not dropped old pages of the file: %w", cause)
}
