package shim

import (
	"cmp"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// stop sends the stop signal to all processes of the task, once, and starts the grace period.
func (s *shim) stop(cause Cause, reason string) {
	if s.supervisor != nil && s.running.Load() {
		s.stopPrograms(cause, reason)
		return
	}
	switch s.blame(cause, reason); {
	case s.pid == 0:
		s.kill(cause, reason)
	case s.grace == nil:
		s.steps.stopping.Store(true)
		s.command.signalStop(func() []int { return Descendants(os.Getpid()) })
		s.grace = time.After(s.Grace)
	}
}

// signalStop sends the stop signal to the processes that list gives.
func (in *instance) signalStop(list func() []int) {
	targets, stop := in.stopTargets(list), cmp.Or(unix.Signal(in.StopSignal), unix.SIGTERM)
	// A stopped process handles the signal only when it continues. It must continue before its parent ends, or the
	// kernel sends SIGHUP to its orphaned process group.
	signals := []unix.Signal{unix.SIGCONT, stop, unix.SIGCONT}
	if in.Docker != nil && !strings.HasPrefix(readThreadStatus(in.pid()).field("State"), "T") {
		signals = []unix.Signal{stop} // SIGCONT has a meaning for runit and others
	}
	for _, signal := range signals {
		for _, target := range targets {
			_ = unix.Kill(target, signal) // its processes may have ended
		}
	}
}

// maxListings bounds the search for process groups in a task that keeps making new ones.
const maxListings = 4

// stopTargets returns arguments for kill(2) that cover each process of the task once. They name the pid namespace or
// process groups, because the kernel signals those atomically: no concurrent fork escapes, and what a signal handler
// starts is not hit. With Docker, the first process alone gets the signal.
func (in *instance) stopTargets(list func() []int) (targets []int) {
	if in.Docker != nil {
		return []int{in.pid()}
	}
	spared := map[int]bool{}
	for session := range in.shim.spared.Range {
		spared[session.(int)] = true
	}
	if os.Getpid() == 1 && len(spared) == 0 && in.shim.supervisor == nil {
		return []int{-1}
	}
	targets = []int{-in.pid()}
	for range maxListings { // a listing can miss a process whose parent ends meanwhile
		known := len(targets)
		for _, pid := range list() {
			group, _ := unix.Getpgid(pid)
			session, _ := unix.Getsid(pid)
			// A child that has not yet made its session is in the shim's group.
			if group > 1 && group != os.Getpid() && !spared[session] && !slices.Contains(targets, -group) {
				targets = append(targets, -group)
			}
		}
		if len(targets) == known {
			break
		}
	}
	return targets
}

// spare keeps the stop signal from the session of a child until the result is called. A debugger is no part of the
// task, and the runtime of an image would pass the signal on to a command that has already got it.
func (s *shim) spare(c child, debugger bool) (end func()) {
	if debugger || s.Runtime != nil {
		s.spared.Store(c.pid, debugger)
	}
	return func() { s.spared.Delete(c.pid) }
}

// outliveFirst is called when the first process has ended. It tells whether the task goes on, because the others are
// within their grace period. exit is then sent to s.ended again after the last of them.
func (s *shim) outliveFirst(exit Exit) bool {
	if s.grace == nil || s.giveUp != nil || s.outlived || s.supervisor != nil {
		return false
	}
	s.outlived = true
	close(s.command.hangUp)
	go func() {
		s.forker.reap(lastChild)
		s.ended <- exit
	}()
	return true
}
