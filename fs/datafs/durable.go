package datafs

import (
	"context"
	"errors"
	"os"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A commit is on disk when it returns, and its blocks a second later. A power cut of all nodes between the two may cost what nobody has synced, but not what that
// took the place of: such blocks go to disk before their commit (docs/design/blocks.md#sync-before-commit).

// isFresh tells whether blocks of a file may not be on disk yet.
func isFresh(a file.Attr) bool { return time.Since(time.Unix(0, a.Ctime)) < time.Minute }

// endangers tells whether losing blocks that are written from off on would cost bytes that may have been synced: those that they replace, or those before
// them in their page, which the kernel reads whole or not at all.
func (n *inode) endangers(ctx context.Context, off int64) (bool, error) {
	a, err := n.fs.cfg.Service.Stat(ctx, n.ino, 0) // as a rule from memory; another node may have made it longer
	if err != nil || off < a.Size {
		return true, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	streaming := a.Version == n.streamed && !n.everSynced // the page is of the commit before, which endangered nothing
	return !streaming && off-off%int64(os.Getpagesize()) < a.Size, nil
}

// syncSource makes a file durable whose blocks are about to take the place of another's bytes, whoever wrote them.
func (n *inode) syncSource(ctx context.Context) error {
	a, err := n.fs.cfg.Service.Stat(ctx, n.ino, 0)
	if err != nil || !isFresh(a) {
		return err
	}
	return n.fs.cfg.Service.SyncBlocks(ctx, n.ino, nil)
}

// syncReplacing makes the file of a name durable that is about to take the place of another.
func (f *FS) syncReplacing(ctx context.Context, dir file.Ino, name string, newDir file.Ino, newName string) error {
	a, err := f.cfg.Service.Lookup(ctx, dir, name)
	if err == nil && a.IsRegular() && a.Allocated > 0 && isFresh(a) {
		if _, err = f.cfg.Service.Lookup(ctx, newDir, newName); err == nil {
			err = f.cfg.Service.SyncBlocks(ctx, a.Ino, nil)
		}
	}
	if errors.Is(err, dc.NotFound) || errors.Is(err, dc.Stale) { // the rename tells, if that is an error
		return nil
	}
	return err
}
