package ctl

import (
	"context"
	"math"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// signalLag allows for the time between a signal and the end of the context, where that cannot be waited for.
const signalLag = 10 * time.Millisecond

type signalsKey struct{}

// SignalContext returns the context for [Main]. It ends at SIGINT or SIGTERM, and lets a command tell input that is
// complete from input whose writer got the same signal.
func SignalContext() (ctx context.Context, stop context.CancelFunc) {
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	arrived := make(chan os.Signal, 1) // never read
	signal.Notify(arrived, os.Interrupt, syscall.SIGTERM)
	return context.WithValue(ctx, signalsKey{}, arrived), func() {
		signal.Stop(arrived)
		cancel()
	}
}

// awaitSentSignals lets ctx end if a signal has been sent to this process, or is being sent to its group.
func awaitSentSignals(ctx context.Context) {
	arrived, ok := ctx.Value(signalsKey{}).(chan os.Signal)
	if !ok || !deliverSignals() {
		time.Sleep(signalLag)
	}
	if len(arrived) > 0 {
		<-ctx.Done()
	}
}

// deliverSignals waits at each stage between the sender of a signal and its channels. It returns false in a build with
// cgo, which cannot wait for its threads.
func deliverSignals() bool {
	// The kernel signals a group under tasklist_lock. setpgid takes that lock before it fails for the impossible pid.
	_ = unix.Setpgid(math.MaxInt32, 1)

	// A thread that unblocks a pending signal handles it before the call returns.
	runtime.LockOSThread()
	var ending, old unix.Sigset_t
	ending.Val[0] = 1<<(unix.SIGINT-1) | 1<<(unix.SIGTERM-1)
	_ = unix.PthreadSigmask(unix.SIG_BLOCK, &ending, &old) // fails only for bad arguments
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &old, nil)
	runtime.UnlockOSThread()

	// Another thread may have taken it. Each makes this call in a signal handler, and handlers do not nest.
	_, _, errno := syscall.AllThreadsSyscall(unix.SYS_GETPID, 0, 0, 0)

	// Stop waits until the signals that handlers have queued are in their channels.
	unused := make(chan os.Signal, 1)
	signal.Notify(unused, os.Interrupt)
	signal.Stop(unused)
	return errno == 0
}
