package writeback

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	namedLosses = 32 // changes that the daemon's log names
	// failFor is how long a tree refuses changes after a loss. Unlike a crash, a loss leaves the programs running, and
	// `cp old new && rm old` must not go on.
	failFor = 10 * time.Second
)

// A loss is what callers have yet to be told about dropped changes.
type loss struct {
	err   error
	at    time.Duration     // of Config.Clock
	trees map[file.Ino]bool // in which they were made; true until an fsync has reported that
	inos  map[file.Ino]bool // that they touched; true if they wrote its content
}

// Sync waits until all changes so far are durable. After a loss it fails as long as changes do, and at least once for
// each tree and each inode that was concerned.
func (c *Cache) Sync(ctx context.Context, ino file.Ino) error {
	if err := c.Flush(ctx); err != nil || c.Stats().Lost == 0 {
		return err
	}
	tree, err := c.exactTreeOf(ctx, ino)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, touched := c.loss.inos[ino]; !touched && !c.loss.trees[tree] && !c.failingLocked(tree) {
		return nil
	}
	if delete(c.loss.inos, ino); c.loss.trees[tree] {
		c.loss.trees[tree] = false
	}
	return dc.Wrap(c.loss.err, "fsync", ino.String())
}

// exactTreeOf is treeOf for use after a loss. treeOf takes a setting for off if the outage kept it from being read.
func (c *Cache) exactTreeOf(ctx context.Context, ino file.Ino) (file.Ino, error) {
	ctx = c.asNode(ctx)
	from, err := file.WritebackOrigin(ino, func(ino file.Ino) (file.Attr, error) { return c.Stat(ctx, ino, 0) })
	if dc.KindOf(err) == dc.Stale || err == nil && from.Settings.Writeback != file.On {
		return 0, nil
	}
	return from.Ino, err
}

func (c *Cache) justLost() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.loss.err != nil && c.cfg.Clock() < c.loss.at+failFor
}

func (c *Cache) failingLocked(tree file.Ino) bool {
	_, concerned := c.loss.trees[tree]
	return concerned && c.cfg.Clock() < c.loss.at+failFor
}

// checkLossLocked refuses changes just after a loss. Later it refuses once more to give a new name to a file whose
// writes were dropped, since that may replace a good one.
func (c *Cache) checkLossLocked(e *entry) error {
	switch {
	case c.failingLocked(e.tree):
	case c.loss.inos[e.renames]:
		c.loss.inos[e.renames] = false
	default:
		return nil
	}
	return c.loss.err
}

// loseLocked notes that changes have been dropped, and gives the inodes that they touched.
func (c *Cache) loseLocked(dropped []*entry, cause error) (inos []file.Ino) {
	if len(dropped) == 0 {
		return nil
	}
	kind := dc.Unavailable
	if dc.KindOf(cause) == dc.NoSpace {
		kind = dc.NoSpace
	}
	c.stats.Lost += int64(len(dropped))
	c.loss.at = c.cfg.Clock()
	maps.DeleteFunc(c.loss.trees, func(_ file.Ino, untold bool) bool { return !untold })
	c.loss.err = dc.Errorf(kind, "", "", "up to %d changes with write-back were lost (the node's log names them): %v",
		len(dropped), cause)
	if c.loss.inos == nil || len(c.loss.inos) > file.MaxDelegated {
		c.loss.inos, c.loss.trees = map[file.Ino]bool{}, map[file.Ino]bool{}
	}
	for _, e := range dropped {
		for _, ino := range e.Touched {
			c.loss.inos[ino] = c.loss.inos[ino] || e.change.GetCommit() != nil || e.change.GetAppend() != nil
		}
		c.loss.trees[e.tree], inos = true, append(inos, e.Touched...)
	}
	slices.Sort(inos)
	return slices.Compact(inos)
}

// reportLoss tells the operator and the mount. The delegations of the entries are no longer in use.
func (c *Cache) reportLoss(dropped []*entry, inos []file.Ino, cause error) {
	if len(dropped) == 0 {
		return
	}
	var first []string
	for _, e := range dropped[:min(len(dropped), namedLosses)] {
		first = append(first, e.describe())
	}
	c.cfg.Log.Error("changes with write-back were lost", "changes", len(dropped), "first", first, "err", cause)
	if w := c.writer.Load(); w != nil {
		(*w).Lost(inos)
	}
}

func (e *entry) describe() string {
	verb := "change"
	switch e.change.Op.(type) {
	case *command.DataCommand_Make, *command.DataCommand_Link:
		verb = "create"
	case *command.DataCommand_Unlink:
		verb = "remove"
	case *command.DataCommand_Rename:
		verb = "rename to"
	case *command.DataCommand_Commit, *command.DataCommand_Append:
		verb = "write"
	}
	in, _ := data.Inode(e.under.rows, file.Ino(e.Result.Inode.Ino))
	return fmt.Sprintf("%s %q in directory %d", verb, in.Name, in.Parent)
}
