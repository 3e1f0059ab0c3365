package driver

import (
	"testing"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/work"
)

func TestATaskThatHasLostItsLockIsKilledBeforeTheNextDaemonServesAnything(t *testing.T) {
	ways(t, "bare plain sandbox", func(r *rig) {
		holder, other := r.up("", "setsid sleep 1000 & "+idleScript), r.up("", idleScript)
		pids := holder.pids()
		r.Close()
		r.cfg.Lost = func(a *work.Attempt) string { return map[string]string{holder.name: "a lock"}[a.Name()] }
		r.open(r.cfg)
		defer func() {
			if adopted := r.Recover(); len(adopted) != 1 || adopted[0].name != other.name {
				r.Errorf("adopted %d tasks, want only %s", len(adopted), other.name)
			}
			r.ends(r.Find(holder.Task().Attempt), 137, shim.Lost, "a lock")
		}()
		r.gone(pids...)
	})
}
