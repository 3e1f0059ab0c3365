package driver

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
)

type caughtExit struct {
	description string
	release     func()
}

type exitCatcher struct {
	*rig
	caught chan caughtExit
}

func newExitCatcher(r *rig) exitCatcher {
	if os.Geteuid() != 0 || runtime.GOARCH != "amd64" {
		r.Skip("needs root and amd64")
	}
	return exitCatcher{r, make(chan caughtExit, 1)}
}

func (c exitCatcher) Failing(text string, release func()) { c.caught <- caughtExit{text, release} }
func (c exitCatcher) CannotTrace(err error)               { c.Error(err) }

func (c exitCatcher) runWatched(script string) *Process {
	p, err := c.Start(c.Context(), c.script("", script))
	c.check(err)
	p.WatchExit(c, true)
	p.Order(shim.Order{Deadline: shim.Now() + 5*patience})
	return p
}

// holds checks that the failing process stays, without a tracer, and that the task ends with code afterwards.
func (c exitCatcher) holds(p *Process, want string, code int) {
	c.Helper()
	select {
	case got := <-c.caught:
		var pid int
		_, _ = fmt.Sscanf(got.description, "process %d", &pid)
		p.SuspendExitWatch()()
		c.until("stopped", func() bool { return !statusHas(pid, "State:\tR") })
		if !strings.Contains(got.description, want) || !statusHas(pid, "VmRSS") || !statusHas(pid, untraced) {
			c.Errorf("got %q, want %q and a process that has its memory and no tracer", got.description, want)
		}
		got.release()
		c.ends(p, code, shim.Itself, "")
	case <-time.After(patience):
		c.Fatalf("%q was not caught: %s", want, output(p))
	}
}

const untraced = "TracerPid:\t0\n"

func statusHas(pid int, text string) bool {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	return strings.Contains(string(status), text)
}

func TestFailingProcessIsHeldAndKeepsItsStatus(t *testing.T) {
	ways(t, "bare plain sandbox", func(r *rig) {
		c := newExitCatcher(r)
		c.holds(c.runWatched("exit 3"), "exit with status 3", 3)
		c.holds(c.runWatched("kill -TERM $$"), "SIGTERM", 143)
		c.holds(c.runWatched("ulimit -c 0 -s 256; f() { f; }; f"), "SIGSEGV", 139)
		c.holds(c.runWatched("ulimit -c 0; sh -c 'kill -ABRT $$'; exit $?"), "(sh) is about to end by signal 6", 134)
	})
}

func TestExitWatchLeavesAHealthyTaskAlone(t *testing.T) {
	ways(t, "sandbox", func(r *rig) {
		c := newExitCatcher(r)
		p := c.runWatched(`trap 'echo handled' USR1; kill -USR1 $$; (exit 1); yes | head -n 1
			sleep 0.1 & kill -STOP $!; kill -CONT $!; wait; exit 256`)
		r.prints(p, "handled\ny\n")
		r.ends(p, 0, shim.Itself, "")
		p.WatchExit(nil, false)
	})
}

func TestExitWatchOfARunningTaskMakesWayForOtherTracers(t *testing.T) {
	ways(t, everyWay, func(r *rig) {
		c := newExitCatcher(r)
		p := r.up("", "trap 'exit 7' USR1; sleep 1000 & echo up; wait")
		traced := func() bool { return !statusHas(p.PID(), untraced) }
		p.WatchExit(c, false)
		r.until("traced", traced)
		resume := p.SuspendExitWatch()
		r.until("left alone", func() bool { return !traced() })
		resume()
		r.until("traced again", traced)
		p.Order(shim.Order{Signal: int(unix.SIGUSR1)})
		c.holds(p, "exit with status 7", 7)
	})
}
