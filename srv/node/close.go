package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
)

// A phase is one step of Close. Within a phase, what was opened last is closed first.
type phase int

const (
	closeUsers    phase = iota // tasks, the mount and the local sockets; everything else still works
	closeTrees                 // the trees hand over what they hold; the replicas still work
	closeReplicas              // the node's own loops have been told to end, so nothing opens a replica any more
	closeFiles                 // no request is served any more
	phases
)

type closer struct {
	what  string
	close func(ctx context.Context) error
}

func (n *Node) closes(p phase, what string, f func(ctx context.Context) error) {
	n.closers[p] = append(n.closers[p], closer{what, f})
}

// Close ends the node: it unmounts, hands over leaderships, and returns when everything has ended, or ctx has.
func (n *Node) Close(ctx context.Context) error {
	var errs []error
	n.closing.Do(func() {
		n.trees.serving.Store(false)
		if n.id != nil {
			ctx = dc.WithPrincipal(ctx, dc.System(n.id.Node))
		}
		n.beginRestart(ctx)
		for p := range phases {
			if p == closeReplicas {
				n.stop()
			}
			for _, c := range slices.Backward(n.closers[p]) {
				if err := c.close(ctx); err != nil {
					errs = append(errs, fmt.Errorf("%s: %w", c.what, err))
				}
			}
		}
		errs = append(errs, join(ctx, &n.loops))
	})
	return errors.Join(errs...)
}

// prepareStopTimeout is below TimeoutStopSec of the systemd unit.
const prepareStopTimeout = 9 * time.Minute

// prepareStop runs the trees' PrepareStop, the last first. `dcctl local` looks for its two messages in the log.
func (n *Node) prepareStop() (err error) {
	ctx, cancel := context.WithTimeout(dc.WithPrincipal(context.Background(), dc.System(n.id.Node)), prepareStopTimeout)
	defer cancel()
	n.loops.Go(func() {
		for retry.Sleep(ctx, dc.OpTimeout/2) {
			n.log.Info("still syncing disks")
		}
	})
	for _, t := range slices.Backward(n.trees.opened) {
		if t.PrepareStop != nil {
			err = errors.Join(err, t.PrepareStop(ctx))
		}
	}
	if err != nil {
		n.log.Error("could not sync a disk, so its last writes are lost", "err", err)
	}
	return err
}

// join waits for goroutines.
func join(ctx context.Context, loops *sync.WaitGroup) error {
	if abandoned, _ := chans.Await(ctx, 0, func() error { loops.Wait(); return nil }); abandoned {
		return dc.Errorf(dc.Unavailable, "close", "", "background work is still running")
	}
	return nil
}
