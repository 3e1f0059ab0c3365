package driver

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
)

// tests/package covers Delegate and ReleaseControllers, under systemd.

func TestADelegatedCgroupTakesNewTasksAndOldOnesAreAdopted(t *testing.T) {
	ways(t, plain, func(r *rig) {
		delegated := filepath.Join(r.group.V2, "..", r.group.name()+".service")
		r.check(os.Mkdir(delegated, 0o755))
		old, stray := r.up("", "echo up; sleep 1000"), r.up("", "echo up; sleep 1000")
		strays := stray.pids()
		adopted := r.restart(func() {
			r.cfg.Cgroup = delegated
			r.check(os.Remove(stray.path(identityFile)))
		})
		if len(adopted) != 1 || adopted[0].name != old.name {
			r.Fatalf("adopted %d tasks, want only %s", len(adopted), old.name)
		}
		r.gone(strays...)
		p := r.up("", "echo up; sleep 1000")
		if !strings.HasPrefix(p.Group.V2, delegated+"/") || !slices.Contains(members(p.Group.V2), p.PID()) {
			r.Errorf("the task is in %s, want it below %s", p.Group.V2, delegated)
		}
		for _, p := range r.processes() {
			p.Abort()
			r.wait(p)
		}
		r.until("removed", group{V2: delegated}.destroy)
	})
}

func TestAdoptionRestoresLimits(t *testing.T) {
	ways(t, plain, func(r *rig) {
		const script = "trap 'x=x; for i in {1..28}; do x=$x$x; done; exit' USR1; echo up; sleep 1000 & wait"
		p := r.up("memory=32M", script)
		if p.record.Note != "" {
			r.Skip(p.record.Note)
		}
		adopted := r.restart(func() {
			if dir := p.Group.V1["memory"]; dir == "" {
				r.check(disable(r.group.V2))
			} else {
				for _, pid := range members(p.Group.V2) {
					r.check(set(filepath.Dir(dir), "cgroup.procs", pid))
				}
			}
		})
		adopted[0].Order(shim.Order{Signal: int(unix.SIGUSR1)})
		r.ends(adopted[0], 137, shim.Failed, "out of memory: its limit is 32M")
	})
}
