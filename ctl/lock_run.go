package ctl

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/units"
)

const (
	exitLockLost = 4
	// lockCheckEvery is how often the node is asked whether the lock is still held. It answers from memory.
	lockCheckEvery = 250 * time.Millisecond
	// lostGrace is the time between SIGTERM and SIGKILL. It ends before the leader may give the lock to another.
	lostGrace = dc.LockSessionMargin / 2
)

// openLock opens a lock file, and creates it only if it is missing: with the sysctl fs.protected_regular, Linux refuses
// O_CREAT on another user's file in a sticky directory. As for flock(1), the right to read is enough.
func openLock(path string) (*os.File, error) {
	for {
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		switch {
		case errors.Is(err, os.ErrPermission):
			return os.Open(path)
		case !errors.Is(err, os.ErrNotExist):
			return f, err
		}
		if f, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o644); !errors.Is(err, os.ErrExist) {
			return f, err
		}
		if _, err := os.Readlink(path); err == nil { // it points to nothing
			return os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o644)
		}
	}
}

// runWhileHeld runs cmd for as long as the lock that f holds can be trusted.
func runWhileHeld(ctx context.Context, env *Env, cmd *exec.Cmd, f *os.File, name string) error {
	held := heldLock{file: f}
	if path, err := env.inTree("lock/.dc/session"); err == nil {
		held.session, _ = os.Open(path) // a task may be given the lock's directory alone
		defer held.session.Close()
	}
	// Nothing runs yet, so this check may wait for a daemon that is restarting.
	var trusted time.Time
	if err := until(ctx, func() error {
		asked := time.Now()
		left, err := held.check()
		trusted = asked.Add(left)
		return err
	}); ctx.Err() != nil {
		return ctx.Err()
	} else if err != nil {
		fmt.Fprintf(env.Stderr, "dcctl: lock %s was lost (%v); its command was not started\n", name, err)
		return exitError(exitLockLost)
	}
	family, err := adoptOrphans()
	if err != nil {
		return err
	}
	defer family.close()

	runtime.LockOSThread() // the signal of a parent's death is tied to the thread that starts the child
	defer runtime.UnlockOSThread()
	if err := startGuarded(cmd, f); err != nil {
		return err
	}
	var result error
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		result = cmd.Wait()
	}()
	go family.reap(cmd.Process.Pid, ended)

	if lost := held.watch(ctx, trusted, ended); lost != nil {
		family.end(lostGrace)
		<-ended
		if ctx.Err() != nil {
			return ctx.Err()
		}
		fmt.Fprintf(env.Stderr, "dcctl: lock %s was lost (%v); its command was ended\n", name, lost)
		return exitError(exitLockLost)
	}
	if e, ok := errors.AsType[*exec.ExitError](result); ok {
		if !e.Exited() { // the guard was killed, and its command with it
			family.end(0)
		}
		return exitError(max(e.ExitCode(), ExitFailed))
	}
	return result
}

// A heldLock is a descriptor that holds a lock of /dc/lock.
type heldLock struct {
	file    *os.File
	session *os.File // the node's lock/.dc/session; nil if that cannot be read
}

// watch returns nil if the lock is still held after ended is closed, and otherwise why it cannot be trusted. A daemon
// that is stopped answers nothing, so the lock is also given up when the time that it last vouched for has passed.
// Before a planned restart it vouches for the time that its successor may take.
func (l heldLock) watch(ctx context.Context, trusted time.Time, ended <-chan struct{}) error {
	for last := false; ; {
		asked := time.Now()
		if asked.After(trusted) { // this process was stopped, and the daemon may have kept the lock meanwhile
			trusted = asked.Add(dc.LockSessionMargin)
		}
		var left time.Duration
		limit, cancel := context.WithDeadline(ctx, trusted)
		err := until(limit, func() (err error) {
			left, err = l.check()
			return err
		})
		cancel()
		if errors.Is(err, context.DeadlineExceeded) {
			if time.Since(trusted) > lockCheckEvery { // this process was stopped or frozen during the check
				continue
			}
			return errors.New("this node's daemon did not renew it in time")
		}
		if err != nil || last {
			return err
		}
		if time.Since(asked) > lockCheckEvery && trusted.After(asked.Add(left)) {
			continue // the answer has waited for a restart, so counting from the question leaves too little
		}
		trusted = asked.Add(left)
		select {
		case <-ended:
			last = true
		case <-time.After(min(lockCheckEvery, left/2)):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// check returns for how long the lock is certain to be held.
func (l heldLock) check() (time.Duration, error) {
	left := dc.MinSessionTTL - dc.LockSessionMargin
	text := make([]byte, 4096)
	n, _ := unix.Pread(int(l.session.Fd()), text, 0) // the descriptor below tells of a daemon that is gone
	for line := range strings.Lines(string(text[:max(n, 0)])) {
		if word, ok := strings.CutPrefix(line, "left "); ok {
			left, _ = units.ParseSignedDuration(strings.TrimSpace(word))
		}
	}
	// Closing any descriptor of a lost lock is ESTALE. That includes a crash, after which left is of another session.
	fd, err := unix.FcntlInt(l.file.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	return left, unix.Close(fd)
}
