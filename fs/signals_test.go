package fs_test

import (
	"context"
	"os"
	"os/signal"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
)

// Go and Python repeat a call that returns EINTR, so a change that was given up after it took effect would happen
// twice. The kernel reports only the first signal of a request, and Ctrl-C must still work after it.
func TestOnlyARequestToStopInterruptsABoundedOperation(t *testing.T) {
	t.Parallel()
	f := &slow{memoryFile: memoryFile{key: "t/slow", mode: 0o666}, entered: make(chan struct{}, 1)}
	room := newMemory("t")
	room.extra["slow"] = f
	dir, _ := mount(t, room)
	_, stopHandling := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGHUP)
	defer stopHandling()

	thread, result := make(chan int, 1), make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		thread <- unix.Gettid()
		_, err := unix.Open(dir+"/t/slow", unix.O_RDONLY, 0)
		result <- err
	}()
	<-f.entered
	tid := <-thread
	send := func(signals ...unix.Signal) {
		for _, s := range signals {
			if err := unix.Tgkill(os.Getpid(), tid, s); err != nil {
				t.Fatal(err)
			}
		}
	}

	send(unix.SIGURG, unix.SIGCHLD, unix.SIGWINCH, unix.SIGHUP)
	select {
	case err := <-result:
		t.Fatalf("the open ended with %v while it was being served", err)
	case <-time.After(2 * synth.InterruptGrace):
	}
	send(unix.SIGINT)
	if err := <-result; err != unix.EINTR {
		t.Errorf("after SIGINT: %v, want EINTR", err)
	}
}
