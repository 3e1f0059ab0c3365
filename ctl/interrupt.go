package ctl

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
)

// cleanupGrace is how long a command may take after Ctrl-C or SIGTERM to kill its job and remove its files.
const cleanupGrace = 2 * (dc.SessionTTL + dc.OpTimeout)

// endingWithin makes commands end that long after Ctrl-C or SIGTERM, also if they are blocked in the mount or in a
// write to a reader that does not read.
func endingWithin(grace time.Duration, commands ...*Command) []*Command {
	for _, c := range commands {
		run := c.Run
		c.Run = func(ctx context.Context, env *Env, opts any, args []string) error {
			_, err := chans.Await(ctx, grace, func() error { return run(ctx, env, opts, args) })
			return err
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

// openStream opens a file of the tree whose reads block. With os.OpenFile, Close would wait for the read that is under
// way, and Ctrl-C would not end dcctl.
func (e *Env) openStream(name string) (*os.File, error) {
	path, err := e.inTree(name)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}
