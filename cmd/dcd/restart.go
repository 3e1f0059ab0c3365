package main

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"

	"missingos/ctl/reexec"
	"missingos/srv/node"
)

// program is recorded before main runs, which removes secrets from the environment.
var program = reexec.Self()

// runNode runs a node. After `dcctl node restart` it runs the installed binary in place of this process.
func runNode(ctx context.Context, cfg node.Config) error {
	cfg.CheckInstalled = program.Check
	err := node.Run(ctx, cfg)
	if !errors.Is(err, node.ErrReexec) {
		return err
	}
	// A signal to stop must not be lost: an earlier one has ended ctx, and a later one kills the process.
	signal.Reset(os.Interrupt, syscall.SIGTERM)
	if ctx.Err() != nil {
		return nil
	}
	return program.Exec()
}
