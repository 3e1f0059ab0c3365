package datafs

import (
	"context"
	"errors"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/selfcall"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A pageDropper has the kernel drop its pages of a file, by opening the file through the mount (see [FS.Open]).
//
// FUSE's notification for that would be plainer, and can make the daemon unkillable. Dropping waits, deaf to signals, for pages that are being read. If the daemon
// is killed then, those reads end only when /dev/fuse is closed, and the waiting thread keeps it open. So it is done by a thread with a table of
// descriptors of its own, which does not have /dev/fuse. That thread alone finds files by their numbers, under pagesName.
type pageDropper struct{ mountThread }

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
func (f *FS) CallsMount() bool { return !f.guest && (f.pages.busy.Load() || f.walker.busy.Load()) }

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
			fd, err := call.call.Open()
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
	time.Sleep(time.Nanosecond) // the poller is made for the first timer, if not before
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

// wanted gives the inode that a look-up is for, if it is the dropper's.
func (p *pageDropper) wanted(thread uint32, name string) (file.Ino, bool) {
	if !p.is(thread) {
		return 0, false
	}
	ino, err := strconv.ParseUint(strings.TrimPrefix(name, pagesName), 10, 64)
	return file.Ino(ino), err == nil
}

// drop blocks until the pages are gone, or ctx ends. The caller must hold nothing that a request of the kernel may wait for.
func (p *pageDropper) drop(ctx context.Context, dataDir string, ino file.Ino) error {
	name := strconv.AppendUint([]byte(pagesName), uint64(ino), 10)
	err := p.open(ctx, selfcall.Call{Dir: []byte(dataDir), Name: name})
	// A daemon that is not root cannot open what its user may not read: there the kernel's own check has to do.
	if err != nil && !errors.Is(err, unix.EACCES) {
		return dc.Errorf(dc.Unavailable, "lock", ino.String(), "the kernel has not dropped old pages of the file: %w", err)
	}
	return nil
}
