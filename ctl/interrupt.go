package ctl

import (
	"context"
	"time"

	"missingos/srv/dc"
)

// cleanupGrace is how long a command may take after Ctrl-C or SIGTERM to kill its job and remove its files.
const cleanupGrace = 2 * (dc.SessionTTL + dc.OpTimeout)

// endingWithin makes commands end that long after Ctrl-C or SIGTERM, also if they are blocked in the mount or in a
// write to a reader that does not read.
func endingWithin(grace time.Duration, commands ...*Command) []*Command {
	for _, c := range commands {
		run := c.Run
		c.Run = func(ctx context.Context, env *Env, opts any, args []string) error {
			return withGrace(ctx, grace, func() error { return run(ctx, env, opts, args) })
		}
	}
	return commands
}

// endingSoon applies endingWithin to the commands for tables, topics and locks.
func endingSoon(commands []*Command) []*Command {
	for _, c := range commands {
		switch c.Name() {
		case "lock run", "topic take": // they wait for the user's command
		case "topic call": // it removes its topic for the reply
			endingWithin(cleanupGrace, c)
		default:
			endingWithin(printGrace, c)
		}
	}
	return commands
}

// withGrace is like until, but gives fn some time to end by itself.
func withGrace(ctx context.Context, grace time.Duration, fn func() error) error {
	done := make(chan error, 1)
	go func() { done <- fn() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-done:
		return err
	case <-time.After(grace):
		return ctx.Err()
	}
}
