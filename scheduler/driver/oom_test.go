package driver

import (
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
)

// hog is a child process that exceeds the limit of the tasks in these tests.
const hog = "{ (x=x; for i in {1..28}; do x=$x$x; done); } 2>/dev/null; "

const (
	oomFailure  = "it ran out of memory: its limit is 32M"
	oomSurvived = "a process was killed because the task ran out of memory: its limit is 32M"
)

func (r *rig) needsLimits() {
	if missing := r.MissingControllers(); len(missing) > 0 {
		r.Skip("no cgroups for", missing)
	}
}

func (r *rig) endsAfterOOM(p *Process, code int, cause shim.Cause, reason string) {
	r.Helper()
	want := shim.Exit{Code: code, Cause: cause, Reason: reason, OutOfMemory: true}
	if got := r.wait(p); got != want || !p.ranOutOfMemory() {
		r.Errorf("got %+v, want %+v; it printed %q", got, want, output(p))
	}
}

func TestAnOOMKillIsReportedWhateverTheExitStatus(t *testing.T) {
	ways(t, "plain sandbox image", func(r *rig) {
		r.needsLimits()
		r.endsAfterOOM(r.run("memory=32M", hog+"exit 0"), 0, shim.Itself, oomSurvived)
		r.endsAfterOOM(r.run("memory=32M", hog+"exit 3"), 3, shim.Failed, oomFailure)
		r.endsAfterOOM(r.run("memory=32M oom=fail", hog+"exit 0"), 137, shim.Failed, oomFailure)
		r.endsAfterOOM(r.run("memory=32M type=each", hog+"exit 0"), 137, shim.Failed, oomFailure)
	})
}

func TestAnOOMKillIsFoundWhileTheTaskRuns(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		r.needsLimits()
		innocent := r.up("memory=32M oom=fail", idleScript)
		p := r.up("memory=32M", hog+idleScript)
		r.until("found", func() bool { return p.OOMNote() == oomSurvived })
		r.endsAfterOOM(r.run("memory=32M oom=fail", hog+idleScript), 137, shim.Failed, oomFailure)
		p.Order(shim.Order{Stop: true})
		r.endsAfterOOM(p, 143, shim.Ordered, oomSurvived)
		innocent.Order(shim.Order{Stop: true})
		if exit := r.wait(innocent); exit != (shim.Exit{Code: 143, Cause: shim.Ordered}) {
			r.Errorf("another task: %+v", exit)
		}
	})
}

func TestAnOOMKillIsReportedAcrossRestarts(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		r.needsLimits()
		const wait = "echo up; until [ -e go ]; do sleep 0.05; done; "
		before := r.up("memory=32M", hog+wait)
		ends, fails := r.up("memory=32M", wait+hog+"exit 0"), r.up("memory=32M oom=fail", wait+hog+idleScript)
		r.restart(func() {
			for _, p := range []*Process{ends, fails} {
				r.check(os.WriteFile(p.path("files/go"), nil, 0o644))
			}
			r.gone(ends.shim.PID)
			r.until("killed", func() bool { return strings.Count(output(fails), "up") == 2 })
		})
		r.endsAfterOOM(r.Find(ends.Task().Attempt), 0, shim.Itself, oomSurvived)
		r.endsAfterOOM(r.Find(fails.Task().Attempt), 137, shim.Failed, oomFailure)
		r.restart(func() {
			if len(r.group.V1) == 0 { // as under systemd, which resets the counters
				r.check(disable(r.group.V2))
			}
		})
		r.endsAfterOOM(r.Find(ends.Task().Attempt), 0, shim.Itself, oomSurvived)
		p := r.Find(before.Task().Attempt)
		if p.OOMNote() != oomSurvived {
			r.Errorf("the note of the adopted task is %q", p.OOMNote())
		}
		p.Order(shim.Order{Signal: int(unix.SIGKILL)})
		r.wait(p)
	})
}

func TestAnOOMKillInAWarmSandboxIsBlamedOnItsTaskOnly(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		r.needsLimits()
		script := "[ $LAST ] || exit 0; " + hog + "exit 0"
		first, second := r.pair(script)
		r.ends(second, 0, shim.Itself, "ran out of memory")
		third := r.run("count=9", script)
		for _, p := range []*Process{r.Find(first.Task().Attempt), third} {
			if exit := r.wait(p); exit != (shim.Exit{}) {
				r.Errorf("%s: %+v", p.name, exit)
			}
		}
	})
}

func TestAnOOMKillThatNoDaemonHasSeenOutlivesItsCounter(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		r.needsLimits()
		const wait = "echo up; until [ -e go ]; do sleep 0.05; done; "
		killed, innocent := r.up("memory=32M", wait+hog+"exit 0"), r.up("memory=32M", wait+"exit 0")
		r.restart(func() {
			for _, p := range []*Process{killed, innocent} {
				r.check(os.WriteFile(p.path("files/go"), nil, 0o644))
				r.gone(p.shim.PID)
			}
			recordOOMKills(r.cfg.Dir)
			if dir := killed.Group.V1["memory"]; dir == "" {
				r.check(disable(r.group.V2))
			} else {
				r.until("reset", func() bool { return unix.Rmdir(dir) == nil })
			}
		})
		r.endsAfterOOM(r.Find(killed.Task().Attempt), 0, shim.Itself, oomSurvived)
		if exit := r.wait(r.Find(innocent.Task().Attempt)); exit != (shim.Exit{}) {
			r.Errorf("another task: %+v", exit)
		}
	})
}
