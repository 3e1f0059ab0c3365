package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"missingos/ctl/systemd"
	"missingos/scheduler/driver"
	"missingos/srv/node"
	"missingos/srv/pki"
)

// exitNoRestart is EX_CONFIG of sysexits.h, and the unit names it in RestartPreventExitStatus. The unit cannot name
// the 2 of wrong usage there, because a Go program also exits with 2 when it crashes.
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
	driver.BecomeFlusher()
	if delegated {
		if cfg.Trees.TaskCgroup, err = driver.Delegate(); err != nil {
			return err
		}
	}
	if !systemd.Supervised() {
		cfg.UnmountUnused = true // nothing tells whether SIGTERM is followed by a start
		return runNode(signalled, cfg)
	}
	warn(systemd.Status("opening " + cfg.Dir))
	// Only a machine that has become a node starts the unit at boot, so its disk is late. Nothing is written to the
	// mount point, and the unit tries again.
	if !pki.Exists(cfg.Dir) && systemd.Enabled() {
		return fmt.Errorf("%s holds no node: mount its disk, or run `dcd init` or `dcd join` if this machine is new",
			cfg.Dir)
	}
	cfg.Report = func(status string) { warn(systemd.Ready(status)) }
	defer context.AfterFunc(signalled, func() { warn(systemd.Stopping("stopping")) })()
	err = runNode(signalled, cfg)
	if err != nil && (!pki.Exists(cfg.Dir) || errors.Is(err, node.ErrRemoved) || cfg.Validate() != nil) {
		return noRestartError{err}
	}
	return err
}

// reportFailure tells the service manager why `dcd run` has failed, and returns the exit status. That is the given one
// unless there is a manager and a restart cannot help.
func reportFailure(err error, status int) int {
	if !systemd.Supervised() {
		return status
	}
	_ = systemd.Status(err.Error()) // the log has it too
	if errors.As(err, new(usageError)) || errors.As(err, new(noRestartError)) {
		return exitNoRestart
	}
	return status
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
		err = driver.ReleaseControllersOf(f.dir)
	}
	// systemd sets the variable for ExecStopPost=, and starts the next daemon unless it is stopping the unit.
	if byHand := os.Getenv("SERVICE_RESULT") == ""; byHand || systemd.Stops() {
		err = errors.Join(err, node.EndKeptMount(f.dir, !byHand))
	}
	if err = errors.Join(err, node.RemoveStaleMount(f.dir, f.mount)); err != nil {
		return fmt.Errorf("clean up: %w", err)
	}
	return nil
}
