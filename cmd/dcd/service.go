package main

import (
	"context"
	"errors"
	"fmt"
	"io"

	"missingos/ctl/systemd"
	"missingos/scheduler/driver"
	"missingos/srv/node"
	"missingos/srv/pki"
)

// exitNoRestart is the exit status for a noRestartError. It is EX_CONFIG of sysexits.h, and the unit names it in
// RestartPreventExitStatus.
const exitNoRestart = 78

// A noRestartError tells a service manager that starting the daemon again cannot help.
type noRestartError struct{ error }

func (e noRestartError) Unwrap() error { return e.error }

// runService runs the node, and keeps the service manager informed if there is one. signalled ends with SIGINT or
// SIGTERM, and only then does the manager expect an exit.
func runService(signalled context.Context, delegated bool, cfg node.Config) (err error) {
	warn := func(err error) {
		if err != nil {
			cfg.Log.Warn("cannot notify the service manager", "err", err)
		}
	}
	if delegated {
		if cfg.Trees.TaskCgroup, err = driver.Delegate(); err != nil {
			return err
		}
	}
	if !systemd.Supervised() {
		return runNode(signalled, cfg)
	}
	warn(systemd.Status("opening " + cfg.Dir))
	cfg.Report = func(status string) { warn(systemd.Ready(status)) }
	defer context.AfterFunc(signalled, func() { warn(systemd.Stopping("stopping")) })()
	if err = runNode(signalled, cfg); err == nil {
		return nil
	}
	warn(systemd.Status(err.Error()))
	if !pki.Exists(cfg.Dir) || errors.Is(err, node.ErrRemoved) || cfg.Validate() != nil {
		return noRestartError{err}
	}
	return err
}

// cleanup is `dcd cleanup`, which the unit runs after the daemon has ended in any way.
func cleanup(args []string, stderr io.Writer) error {
	f := newFlags("cleanup", stderr)
	keepLimits := f.Bool("keep-limits", false, "leave the cgroups of tasks as they are")
	if err := f.parse(args); err != nil {
		return err
	}
	var err error
	if !*keepLimits {
		err = driver.ReleaseControllers()
	}
	if err = errors.Join(err, node.RemoveStaleMount(f.dir, f.mount)); err != nil {
		return fmt.Errorf("clean up: %w", err)
	}
	return nil
}
