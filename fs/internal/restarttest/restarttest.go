// Package restarttest restarts a mount within the process of a test, which plays the keeper.
package restarttest

import (
	"testing"

	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/srv/dc/handover"
)

// Restart suspends m and returns the mount that takes it over. successor runs while nobody serves. It may put values
// into left, as a tree does that closes, take them out again, as one does that opens, and returns the new
// configuration. If it sets Inherited to an empty state, what m has saved is lost. The test must unmount the result.
func Restart(t testing.TB, m *fs.Mounted, successor func(left *handover.State) fs.Config) *fs.Mounted {
	t.Helper()
	var device fs.Device
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(m.WithDevice(func(d fs.Device) (err error) {
		device = d
		device.FD, err = unix.FcntlInt(uintptr(d.FD), unix.F_DUPFD_CLOEXEC, 0)
		return err
	}))
	left, started := handover.New()
	defer started()
	m.BeginRestart(left, true)
	must(m.Suspend(t.Context()))
	cfg := successor(left)
	if cfg.Earlier = &device; cfg.Inherited == nil {
		cfg.Inherited = left
	}
	next, err := fs.Mount(cfg)
	must(err)
	return next
}
