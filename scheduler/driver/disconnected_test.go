package driver

import (
	"strings"
	"testing"
	"time"

	"missingos/scheduler/driver/shim"
)

const keeps = "type=service disconnected=keep stop-signal=INT"

const answersSignals = "trap 'exit 9' INT; trap 'echo alive' USR1; echo up; while :; do sleep 0.05; done"

func TestATaskOutlivesItsLeaseUntilItIsRetired(t *testing.T) {
	ways(t, "bare sandbox", func(r *rig) {
		p := r.up(keeps, answersSignals)
		ended := shim.Now()
		p.Order(shim.Order{Curtail: ended})
		p.Order(shim.Order{Signal: 10})
		r.until("alive", func() bool { return strings.Contains(output(p), "alive") })
		p = r.restart(func() {})[0]
		if p.Order(shim.Order{Curtail: shim.Now() + patience}); p.Task().Lease != ended || p.deadline != ended {
			r.Errorf("its lease ends at %v, then at %v, want %v", p.Task().Lease, p.deadline, ended)
		}
		p.Retire()
		r.ends(p, 9, shim.Lost, "lease ended")
	})
}

func TestATaskThatOutlivesItsLeaseIsStoppedWithoutADaemon(t *testing.T) {
	ways(t, "bare sandbox", func(r *rig) {
		p := r.up(keeps, answersSignals)
		p.Order(shim.Order{KeepFor: time.Millisecond})
		r.restart(func() { r.gone(p.PID(), p.shim.PID) })
		r.ends(r.Find(p.Task().Attempt), 9, shim.Lost, "did not come back")
	})
}

func TestTheLeaseOfATaskWithoutASandboxIsKnownBeforeItsAdoption(t *testing.T) {
	ways(t, bare, func(r *rig) {
		p, other, ended := r.up(keeps, answersSignals), r.up("", answersSignals), shim.Now()
		p.Order(shim.Order{Curtail: ended})
		r.Close()
		r.open(r.cfg)
		lease := r.HostLease(uint32(p.PID()))
		if r.Recover(); lease == nil || lease() != ended || r.HostLease(uint32(other.PID())) != nil {
			r.Fatal("the lease is not that of the task that keeps running")
		}
		if r.Find(p.Task().Attempt).Order(shim.Order{Deadline: ended + patience}); lease() != ended+patience {
			r.Error("it is not renewed")
		}
	})
}
