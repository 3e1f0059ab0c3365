package main

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"

	"missingos/ctl/reexec"
	"missingos/fs/keeper"
	"missingos/srv/node"
)

// program is recorded before main runs, which removes secrets from the environment.
var program = reexec.Self()

var began, firstLimit = time.Now(), descriptorLimit()

func descriptorLimit() (limit syscall.Rlimit) {
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) // it fails only for an unknown resource
	return limit
}

const (
	// leastRun keeps a daemon that fails at once from restarting in a tight loop.
	leastRun = 2 * time.Second
	// leastDescriptors is a limit under which a new process might not get as far as waiting for a higher one.
	leastDescriptors = 10
)

// reexecAfterFailure replaces the process without closing anything, which to its files and tasks is a crash. It returns
// if the daemon has been told to stop.
func reexecAfterFailure(ctx context.Context) error {
	signal.Reset(os.Interrupt, syscall.SIGTERM) // as in runNode
	time.Sleep(leastRun - time.Since(began))
	for ctx.Err() == nil {
		limit := descriptorLimit()
		if limit.Max < leastDescriptors {
			time.Sleep(time.Second)
			continue
		}
		// Tasks get the soft limit that the daemon starts with. Exec restores the first one only if Go has raised it.
		if firstLimit.Cur == firstLimit.Max {
			_ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: limit.Max, Max: limit.Max})
		}
		return execInstalled()
	}
	return errors.New("the daemon was told to stop, and does not start again")
}

// reloads gives the SIGHUPs of a daemon that has no terminal. With one, that signal means that the terminal has closed.
func reloads() <-chan os.Signal {
	if hasTerminal() {
		return nil
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGHUP)
	return signals
}

// runNode runs a node. After `dcctl node restart` or SIGHUP it runs the installed binary in place of this process.
func runNode(ctx context.Context, cfg node.Config) error {
	keeper.CloseInherited()
	cfg.CheckInstalled, cfg.Reexec = program.Check, func() error { return reexecAfterFailure(ctx) }
	cfg.Reload = reloads()
	stop, err := program.ExecOnFullDrive(ctx, cfg.Dir)
	if err != nil {
		cfg.Log.Warn("the daemon will not start again by itself if a full drive ends it with SIGBUS", "err", err)
	}
	err = node.Run(ctx, cfg)
	stop()
	if !errors.Is(err, node.ErrReexec) {
		return err
	}
	// A signal to stop must not be lost: an earlier one has ended ctx, and a later one kills the process.
	signal.Reset(os.Interrupt, syscall.SIGTERM)
	if ctx.Err() != nil {
		return nil
	}
	return execInstalled()
}

// execInstalled runs the installed binary. A reload would kill that until it has got as far as reloads.
func execInstalled() error {
	if !hasTerminal() {
		signal.Ignore(syscall.SIGHUP)
	}
	return program.Exec()
}

func hasTerminal() bool {
	terminal, err := os.Open("/dev/tty")
	if err == nil {
		_ = terminal.Close()
	}
	return err == nil
}
