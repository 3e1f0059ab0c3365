package synth

import (
	"context"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
	"missingos/srv/dc/retry"
)

// InterruptGrace is how long a bounded operation may go on after a signal asked its caller to stop. A change that is
// cancelled on its way has an unknown outcome.
const InterruptGrace = time.Second

// watchDelay is how long a bounded operation runs before a goroutine listens for its interrupt. Most are over by then,
// and starting and ending that goroutine would each wake a thread.
const watchDelay = 50 * time.Millisecond

// stopSignalPoll is how often an interrupted caller's signals are read. The kernel reports only a request's first.
const stopSignalPoll = 100 * time.Millisecond

// stopSignals is the mask, as in /proc/PID/status, of the signals that ask a process to stop. The kernel adds SIGKILL
// to any other signal that ends a process without a core dump.
const stopSignals = 1<<(unix.SIGHUP-1) | 1<<(unix.SIGINT-1) | 1<<(unix.SIGQUIT-1) | 1<<(unix.SIGKILL-1) |
	1<<(unix.SIGTERM-1)

// watchInterrupt cancels the operation when its caller gives up. Other signals, such as SIGCHLD or the Go runtime's
// SIGURG, do not end a bounded operation: Go and Python repeat a call after EINTR, which would make a change twice.
func (o *operation) watchInterrupt(ctx context.Context) {
	if !o.awaitInterrupt(ctx) {
		return
	}
	caller, _ := o.Context.Value(visitKey{}).(visit)
	if o.deadline.IsZero() && o.awaitSignal(ctx, caller.pid) == stopping {
		restartCall(int(caller.pid), func() { o.giveUp(ctx, caller.pid) })
	} else {
		o.giveUp(ctx, caller.pid)
	}
}

// giveUp cancels a wait at once, and a change once its caller is asked to stop.
func (o *operation) giveUp(ctx context.Context, thread uint32) {
	defer o.stop()
	for wait := InterruptGrace; !o.stopWaiting(); wait = stopSignalPoll {
		if !retry.Sleep(ctx, wait) {
			return
		}
		status, ending := caller.StatusOf(thread), o.door.ending.Load()
		if ending && status == nil && !o.long.Load() { // a restart would make a cancelled change again
			continue
		}
		if ending && o.long.Load() || askedToStop(status) {
			return
		}
	}
}

// stopWaiting cancels the operation if it is a wait that any signal may end, and tells whether it did.
func (o *operation) stopWaiting() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	waits := o.deadline.IsZero() && !o.changing
	if waits {
		o.stop()
	}
	return waits
}

type operationKey struct{}

// beginChange makes signals treat the operation of ctx as a bounded one, until end is called. If ctx has not ended when
// it returns, only a signal that asks the caller to stop can cancel the change.
func beginChange(ctx context.Context) (end func()) {
	o, ok := ctx.Value(operationKey{}).(*operation)
	if !ok {
		return func() {}
	}
	set := func(changing bool) {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.changing = changing
	}
	set(true)
	return func() { set(false) }
}

// beginLongChange lets the end of the connection cancel a change too, until end is called. A restart cannot wait.
func beginLongChange(ctx context.Context) (end func()) {
	o, ok := ctx.Value(operationKey{}).(*operation)
	if !ok {
		return func() {}
	}
	o.long.Store(true)
	return func() { o.long.Store(false) }
}

// askedToStop tells whether one of stopSignals waits for a thread. Of those that the process handles only SIGINT
// counts: a server that reloads or drains goes on with its calls. It says yes for a thread that it cannot see.
func askedToStop(status caller.Status) bool {
	signals, known := status.Signals()
	handled := signals.Caught &^ (1 << (unix.SIGINT - 1))
	return !known || signals.Pending&^handled&stopSignals != 0
}
