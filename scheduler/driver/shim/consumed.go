package shim

import (
	"time"

	"golang.org/x/sys/unix"
)

// Consumed is what the processes of a task have used, by getrusage(2).
type Consumed struct {
	User, System time.Duration
	MaxRSSBytes  int64 // of the largest process
}

// measures tells whether the task's Exit has Consumed.
func (b *Brief) measures() bool { return b.Slurm.Dcctl != "" }

// wait reaps any child, and counts it with the descendants for which it has waited.
func (f *forker) wait(ws *unix.WaitStatus) (pid int, err error) {
	var used unix.Rusage
	if pid, err = unix.Wait4(-1, ws, 0, &used); err != nil || !f.brief.measures() {
		return pid, err
	}
	f.counting.Lock()
	defer f.counting.Unlock()
	f.consumed.User += time.Duration(used.Utime.Nano())
	f.consumed.System += time.Duration(used.Stime.Nano())
	f.consumed.MaxRSSBytes = max(f.consumed.MaxRSSBytes, used.Maxrss<<10)
	return pid, nil
}

// countKilled reaps the processes that were killed at the end of the task, unless reap is still at work.
func (f *forker) countKilled() {
	if !f.reaping.TryLock() {
		return
	}
	defer f.reaping.Unlock()
	for {
		if _, err := f.wait(nil); err != nil && err != unix.EINTR {
			return
		}
	}
}

// takeConsumed returns the sum so far, and begins that of the next task.
func (f *forker) takeConsumed() (c Consumed) {
	f.counting.Lock()
	defer f.counting.Unlock()
	c, f.consumed = f.consumed, Consumed{}
	return c
}
