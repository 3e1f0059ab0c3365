package writeback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const namedLosses = 32 // changes that the daemon's log names

var errLost = errors.New("this node may have lost its last changes")

// A failedTree refuses changes.
type failedTree struct {
	cause error
	at    time.Duration // of its last loss, since boot
	users []uint32      // on a worker, the only uids whose changes were lost; nil if it may be anybody's
}

// concerns tells whether the caller may rely on what was lost.
func (f failedTree) concerns(ctx context.Context) bool {
	if who, _ := dc.PrincipalOf(ctx); !f.failedFor(who.UID) {
		return false
	}
	author := file.AuthorOf(ctx)
	return author == nil || author.Restarted() <= f.at
}

func (f failedTree) failedFor(uid uint32) bool {
	return f.cause != nil && (f.users == nil || slices.Contains(f.users, uid))
}

// Sync waits until all changes so far are durable. It fails if the tree of ino has, or if ino may be among the losses.
func (c *Cache) Sync(ctx context.Context, ino file.Ino) error {
	if err := c.yield(ctx); err != nil {
		return err
	}
	if c.anyFailed(ctx) && !byDaemon(ctx) {
		if _, err := c.Stat(c.asNode(ctx), ino, 0); dc.KindOf(err) == dc.Stale { // so it is in no tree
			return dc.Errorf(dc.Internal, "write-back", ino.String(), "%w, and this no longer exists", errLost)
		}
	}
	return c.CheckTree(ctx, ino)
}

// CheckTree returns an error if ino is in a failed tree. It asks the leaders only while there is such a tree. A task
// that was restarted since for a loss is not refused: it relies on nothing that was lost, and might as well run
// elsewhere.
func (c *Cache) CheckTree(ctx context.Context, ino file.Ino) error {
	if !c.anyFailed(ctx) || byDaemon(ctx) {
		return nil
	}
	// Unlike treeOf this does not give up early, and finds a tree for which another node has turned write-back off.
	node := c.asNode(ctx)
	top, err := file.WritebackOrigin(ino, func(ino file.Ino) (file.Attr, error) { return c.Stat(node, ino, 0) })
	if err != nil && dc.KindOf(err) != dc.Stale {
		return err
	}
	failed := c.failure(top.Ino)
	if !failed.concerns(ctx) {
		return nil
	}
	return dc.Errorf(dc.Internal, "write-back", c.nameOf(ctx, top.Ino), `%w in this tree (%v); check its files, `+
		`then write "writeback on" to its .dc/ctl on this node`, errLost, failed.cause)
}

// checkEntry is CheckTree for all that e uses. The source of a rename may be the top of a tree.
func (c *Cache) checkEntry(ctx context.Context, e *entry) error {
	if !c.anyFailed(ctx) {
		return nil
	}
	for _, ino := range e.inos {
		if err := c.CheckTree(ctx, ino); err != nil {
			return err
		}
	}
	r := e.change.GetRename()
	if r == nil {
		return nil
	}
	a, err := c.Lookup(ctx, file.Ino(r.Parent), string(r.Name))
	if err != nil {
		return err
	}
	return c.CheckTree(ctx, a.Ino)
}

// FailedInodes lists the tops of the failed trees without asking any node.
func (c *Cache) FailedInodes() []file.Ino {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Keys(c.failed))
}

// FailedTrees names the failed trees, and forgets those that have been removed.
func (c *Cache) FailedTrees(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, settingTimeout)
	defer cancel()
	names := []string{}
	for _, tree := range c.FailedInodes() {
		if a, err := c.Stat(c.asNode(ctx), tree, 0); dc.KindOf(err) == dc.Stale || err == nil && a.Nlink == 0 {
			c.acknowledge(tree)
		} else {
			names = append(names, c.nameOf(ctx, tree))
		}
	}
	return names
}

// nameOf gives the path of a directory below /dc, or its inode if the caller cannot find that out.
func (c *Cache) nameOf(ctx context.Context, dir file.Ino) string {
	if below := c.Path(ctx, dir); below != "" || dir == file.Root {
		return path.Join(dc.KindData, below)
	}
	return dir.String()
}

// anyFailed tells whether some tree has failed for the caller's uid.
func (c *Cache) anyFailed(ctx context.Context) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, f := range c.failed {
		if who, _ := dc.PrincipalOf(ctx); f.failedFor(who.UID) {
			return true
		}
	}
	return false
}

func (c *Cache) failure(tree file.Ino) failedTree {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failed[tree]
}

// Fail fails a tree of [Cache.ExpectWrite], because writes were dropped before they reached the log.
func (c *Cache) Fail(tree file.Ino, cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if tree != unknownTree {
		c.failLocked(tree, cause, nil)
		c.recordLocked()
	}
}

// failLocked fails a tree for one user, or with nil for all.
func (c *Cache) failLocked(tree file.Ino, cause error, only *dc.Principal) {
	was, known := c.failed[tree]
	now := failedTree{cause: cmp.Or(was.cause, cause), at: client.BootTime()}
	if only != nil && (!known || was.users != nil) {
		if now.users = was.users; !slices.Contains(now.users, only.UID) {
			now.users = append(slices.Clone(now.users), only.UID)
		}
	}
	c.failed[tree] = now
	if c.failures.Add(1); known {
		return
	}
	c.cfg.Log.Error(`changes may be lost, so this node refuses more in their tree until "writeback on" is written to `+
		`its .dc/ctl here; data/.dc/writeback has its path`, "inode", uint64(tree), "err", cause)
}

func (c *Cache) acknowledge(tree file.Ino) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.failed, tree)
	c.recordLocked()
	c.cfg.Log.Info("a loss of changes with write-back was acknowledged", "inode", uint64(tree))
}

// dropLog gives up what is left in the log of a session that has ended. Calls wait until the session gives its inodes
// back. Before the mount has heard of the loss, it would take a file that is opened now for one that has lost changes.
func (c *Cache) dropLog(s *session, cause error) {
	c.mu.Lock()
	dropped := s.log
	if s.dropped = len(dropped) > 0; s.dropped {
		for _, d := range s.held {
			d.until = 0
		}
	}
	lost := c.loseLocked(dropped, cause, s.user)
	c.mu.Unlock()
	c.reportLoss(dropped, lost, cause)
}

// loseLocked fails the trees of changes that have been dropped, and gives the inodes that they touched.
func (c *Cache) loseLocked(dropped []*entry, cause error, only *dc.Principal) (inos []file.Ino) {
	c.stats.Lost += int64(len(dropped))
	for _, e := range dropped {
		for _, tree := range e.trees {
			c.failLocked(tree, cause, only)
		}
		c.addPendingLocked(e.trees, -1)
		e.settle(true)
		inos = append(inos, e.Touched...)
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
