package node

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/keeper"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/retry"
)

// keeping is how the mount outlives the daemon (docs/design/restart.md).
type keeping struct {
	earlier   *keeper.Earlier // until the mount has been taken from it; nil if there is none
	inherited *handover.State
	table     *handover.Table
	next      atomic.Pointer[handover.State] // set when a planned restart has begun

	unmountUnused bool // see Config.UnmountUnused

	// stop ends the loop that keeps a keeper running, and returns that keeper, if any. It is nil without a mount.
	stop    func() *keeper.Keeper
	current *keeper.Keeper // what stop has returned, once a restart has begun
}

// inherit reads what the previous daemon has left. started must be called when the trees have started.
func (n *Node) inherit() (started func()) {
	k := &n.keeping
	k.inherited, started = handover.New()
	var err error
	if k.earlier, err = keeper.Find(n.cfg.Dir); k.earlier != nil && n.cfg.NoMount {
		k.earlier.Quit()
		k.earlier = nil
	} else if k.earlier != nil {
		err = k.earlier.ReadState(k.inherited)
	}
	if err != nil {
		n.log.Warn("cannot read what the previous daemon has left of open files", "err", err)
	}
	n.closes(closeFiles, "keeper", n.leaveKeeper)
	return started
}

// takeMount gives cfg the mount of the previous daemon, if its keeper still has it.
func (n *Node) takeMount(cfg *fs.Config) (err error) {
	k := &n.keeping
	if k.earlier != nil {
		m, device, table, err := k.earlier.Take(k.inherited)
		if k.earlier = nil; err == nil {
			cfg.Earlier = &fs.Device{
				FD: device, Path: m.Path, Connection: m.Connection, Request: m.Request, Answer: m.Answer,
			}
			k.table, err = handover.OpenTable(table)
		}
		if err != nil {
			n.log.Warn("the files that were open under the previous daemon are lost: this one took too long to start",
				"limit", dc.JobRestartLease, "err", err)
		}
	}
	if k.table == nil && len(n.cfg.Keeper) > 0 {
		k.table, err = handover.NewTable()
	}
	cfg.Inherited, cfg.Table = k.inherited, k.table
	return dc.Wrap(err, "mount", n.cfg.Mount)
}

// keepMount has a keeper run beside the mount, and arranges for the mount's end.
func (n *Node) keepMount(m *fs.Mounted) {
	k := &n.keeping
	ctx, cancel := context.WithCancel(context.Background())
	last := make(chan *keeper.Keeper, 1)
	first, _ := n.startKeeper(m) // at once, so that a crash is survived as soon as the node counts as started
	go func() {
		defer close(last)
		last <- n.runKeepers(ctx, m, first)
	}()
	k.stop = func() *keeper.Keeper {
		cancel()
		return <-last
	}
	n.closes(closeUsers, "mount", func(ctx context.Context) error {
		if k.next.Load() != nil {
			return m.Suspend(ctx)
		}
		if running := k.stop(); running != nil {
			running.Stop()
		}
		return m.Unmount(ctx)
	})
}

var errNoKeeper = errors.New("no keeper is wanted yet")

// startKeeper starts none before the cluster is finalized: a daemon of 0.12 would take its mount for a live one.
func (n *Node) startKeeper(m *fs.Mounted) (*keeper.Keeper, error) {
	if len(n.cfg.Keeper) == 0 || n.allowsFormat(dc.Format013) != nil {
		return nil, errNoKeeper
	}
	var started *keeper.Keeper
	err := m.WithDevice(func(d fs.Device) (err error) {
		mount := keeper.Mount{Path: d.Path, Connection: d.Connection, Request: d.Request, Answer: d.Answer}
		started, err = keeper.Start(n.cfg.Keeper, n.cfg.Dir, mount, d.FD, n.keeping.table.Descriptor())
		return err
	})
	return started, err
}

// runKeepers replaces a keeper that has ended, and returns the one that runs when ctx ends.
func (n *Node) runKeepers(ctx context.Context, m *fs.Mounted, running *keeper.Keeper) *keeper.Keeper {
	if len(n.cfg.Keeper) == 0 {
		return nil
	}
	settled := n.keeping.inherited.Settled()
	for pause := (retry.Backoff{First: 50 * time.Millisecond, Max: time.Second}); ; {
		var exited <-chan struct{}
		var again <-chan time.Time
		if running != nil {
			exited = running.Exited()
		} else {
			again = time.After(pause.Next())
		}
		select {
		case <-ctx.Done():
			return running
		case <-settled:
			settled = nil
			n.keeping.table.DropUnclaimed()
		case <-exited:
			n.log.Warn("the keeper of the mount has ended, and is started again")
			running.Stop()
			running = nil
		case <-again:
			var err error
			if running, err = n.startKeeper(m); err != nil && err != errNoKeeper {
				n.log.Warn("cannot start the keeper of the mount, so a restart would close all open files", "err", err)
				retry.Sleep(ctx, time.Minute)
			}
		}
	}
}

// beginRestart prepares the handover of the mount, if another daemon is expected and there is a keeper.
func (n *Node) beginRestart(ctx context.Context) {
	k := &n.keeping
	if !n.keepTasks || n.aborted || k.stop == nil {
		return
	}
	if k.current = k.stop(); k.current != nil && chans.Closed(k.current.Exited()) {
		k.current.Stop()
		k.current = nil
	}
	if k.current == nil { // it has just ended, or the cluster has just been finalized
		k.current, _ = n.startKeeper(n.mounted.Load())
	}
	if k.current == nil {
		return
	}
	next, _ := handover.New()
	k.next.Store(next)
	ctx, cancel := context.WithTimeout(ctx, dc.SessionTTL/2) // an election may be under way
	defer cancel()
	var all errgroup.Group
	for _, t := range n.trees.opened {
		if t.PrepareRestart != nil {
			all.Go(func() error { return dc.Wrap(t.PrepareRestart(ctx), "prepare restart", t.name) })
		}
	}
	err := all.Wait()
	if err != nil {
		n.log.Warn("locks may not outlast this restart, so tasks that hold one are killed", "err", err)
	}
	n.mounted.Load().BeginRestart(next, err == nil)
}

// leaveKeeper comes after all trees have closed, and before another daemon can lock the directory.
func (n *Node) leaveKeeper(context.Context) (err error) {
	k := &n.keeping
	if k.earlier != nil { // this daemon has not got as far as the mount
		err = k.earlier.Close()
	}
	if k.current != nil && k.unmountUnused && n.mounted.Load().UnmountIfUnused() {
		n.log.Info("unmounted, since nothing uses the mount", "path", n.mountPath())
		k.current.Stop()
		for _, fd := range k.next.Load().TakeDescriptors() {
			_ = unix.Close(fd)
		}
	} else if k.current != nil {
		err = k.current.Leave(k.next.Load())
	}
	if k.table != nil {
		err = errors.Join(err, k.table.Close())
	}
	return err
}
