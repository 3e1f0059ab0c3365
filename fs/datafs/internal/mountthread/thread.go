package mountthread

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/host"
	"missingos/fs/internal/selfcall"
	"missingos/fs/synth"
)

// Config is what a Thread needs.
type Config struct {
	Shim *[]string   // the command of dc-shim; with one, the thread is a child process, started for the first call
	Door *synth.Door // is told which thread is the daemon's own
	Log  *slog.Logger
	Done *sync.WaitGroup // counts its goroutines
}

// A Thread makes system calls on the daemon's own mount, one at a time. The zero value has not been started.
type Thread struct {
	thread atomic.Uint32 // 0 while there is none
	busy   atomic.Bool
	calls  chan pendingCall
}

type pendingCall struct {
	call selfcall.Call
	done chan error
}

// Start starts t, which ends with ctx.
func (t *Thread) Start(ctx context.Context, cfg Config) {
	ready := make(chan struct{})
	t.calls = make(chan pendingCall)
	if cfg.Shim != nil && len(*cfg.Shim) > 0 {
		cfg.Done.Go(func() { t.forwardCalls(ctx, cfg) })
		return
	}
	cfg.Done.Go(func() { t.serveCalls(ctx, cfg, ready) })
	<-ready
}

// Is tells whether a request comes from the thread.
func (t *Thread) Is(thread uint32) bool { return thread != 0 && thread == t.thread.Load() }

// Busy tells whether a call is under way.
func (t *Thread) Busy() bool { return t.busy.Load() }

// Open blocks until the thread has opened a file, or ctx ends. The thread then closes the file.
func (t *Thread) Open(ctx context.Context, do selfcall.Call) error {
	call := pendingCall{do, make(chan error, 1)}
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

// forwardCalls has a child process make the calls, and replaces one that has ended. An error that is no errno
// says that the child is gone. The call is then made once more, by a new child.
func (t *Thread) forwardCalls(ctx context.Context, cfg Config) {
	var child *selfcall.Process
	stop := func() {
		if child != nil {
			cfg.Door.Disown(t.thread.Swap(0))
			child.Stop()
			child = nil
		}
	}
	defer stop()
	forward := func(call selfcall.Call) (err error) {
		if child == nil {
			if child, err = selfcall.Start(*cfg.Shim); err != nil {
				return err
			}
			cfg.Door.Own(child.Thread())
			t.thread.Store(child.Thread())
		}
		t.busy.Store(true)
		defer t.busy.Store(false)
		err = child.Do(ctx, call)
		if err != nil && !errors.As(err, new(unix.Errno)) {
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
func (t *Thread) serveCalls(ctx context.Context, cfg Config, ready chan struct{}) {
	// The thread stays locked, and so ends with the goroutine. The first thread would not, and it is also what
	// /proc/self shows. So that one is kept busy until another is found.
	runtime.LockOSThread()
	if unix.Gettid() == unix.Getpid() {
		cfg.Done.Go(func() { t.serveCalls(ctx, cfg, ready) })
		<-ready
		runtime.UnlockOSThread()
		return
	}
	if err := leaveDescriptors(); err != nil {
		cfg.Log.Warn("if this daemon is killed while files are locked, its mount may need umount -f", "err", err)
	}
	t.thread.Store(uint32(unix.Gettid()))
	cfg.Door.Own(t.thread.Load())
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

// leaveDescriptors leaves the calling thread only those descriptors that Go's runtime may use on any thread: the
// standard ones, and its poller's.
func leaveDescriptors() error {
	time.AfterFunc(time.Hour, func() {}).Stop() // the poller is made for the first timer, if not before
	if err := unix.Unshare(unix.CLONE_FILES); err != nil {
		return err
	}
	const dir = "/proc/thread-self/fd/"
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		fd, _ := strconv.Atoi(e.Name())
		target, err := os.Readlink(dir + e.Name())
		if err == nil && fd > unix.Stderr && !strings.HasPrefix(target, "anon_inode:[event") {
			_ = unix.Close(fd)
		}
	}
	return err
}
