package datafs

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A pageDropper has the kernel drop its pages of a file, by opening the file through the mount (see [FS.Open]).
//
// FUSE's notification for that would be plainer, and can make the daemon unkillable. Dropping waits, deaf to signals, for pages that are being read. If the daemon
// is killed then, those reads end only when /dev/fuse is closed, and the waiting thread keeps it open. So it is done by a thread with a table of
// descriptors of its own, which does not have /dev/fuse. That thread alone finds files by their numbers, under pagesName.
type pageDropper struct{ mountThread }

// A mountThread makes system calls on the daemon's own mount, one at a time, without holding /dev/fuse.
type mountThread struct {
	thread uint32 // set before New returns
	calls  chan mountCall
}

type mountCall struct {
	open func() (fd int, err error)
	done chan error
}

const pagesName = ".dc-pages-"

// startThread starts t, which ends with ctx.
func (f *FS) startThread(ctx context.Context, t *mountThread) {
	ready := make(chan struct{})
	t.calls = make(chan mountCall)
	f.done.Go(func() { f.serveCalls(ctx, t, ready) })
	<-ready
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
	t.thread = uint32(unix.Gettid())
	f.door.Own(t.thread)
	close(ready)
	for {
		select {
		case <-ctx.Done():
			return
		case call := <-t.calls:
			fd, err := call.open()
			call.done <- err // before Linux 5.16, a close waits for the inode's lock, which the caller may hold
			if err == nil {
				_ = unix.Close(fd)
			}
		}
	}
}

// open blocks until the thread has opened a file with do, or ctx ends. The thread then closes the file.
func (t *mountThread) open(ctx context.Context, do func() (fd int, err error)) error {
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
	if thread != p.thread {
		return 0, false
	}
	ino, err := strconv.ParseUint(strings.TrimPrefix(name, pagesName), 10, 64)
	return file.Ino(ino), err == nil
}

// drop blocks until the pages are gone, or ctx ends. The caller must hold nothing that a request of the kernel may wait for.
func (p *pageDropper) drop(ctx context.Context, dataDir string, ino file.Ino) error {
	err := p.open(ctx, func() (int, error) {
		name := filepath.Join(dataDir, pagesName+strconv.FormatUint(uint64(ino), 10))
		return unix.Open(name, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	})
	// A daemon that is not root cannot open what its user may not read: there the kernel's own check has to do.
	if err != nil && !errors.Is(err, unix.EACCES) {
		return dc.Errorf(dc.Unavailable, "lock", ino.String(), "the kernel has not dropped old pages of the file: %w", err)
	}
	return nil
}
