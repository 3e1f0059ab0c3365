package driver

import (
	"os/signal"
	"syscall"
	"testing"

	"missingos/scheduler/driver/shim"
)

func TestTasksOfADaemonUnderNohupGetSIGHUP(t *testing.T) {
	signal.Ignore(syscall.SIGHUP)
	defer signal.Reset(syscall.SIGHUP)
	ways(t, "bare sandbox", func(r *rig) {
		r.ends(r.run("", "kill -HUP $$"), 129, shim.Itself, "SIGHUP")
	})
}
