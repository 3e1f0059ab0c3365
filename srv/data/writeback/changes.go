package writeback

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	maxAcquires = 8 // for one change
	// maxCopyBytes is up to which size copying a delegated file is cheaper than ending the session to clone it.
	maxCopyBytes = dc.MaxBlockBytes
)

// change answers e from memory if it can. If not, the caller sends it to the leader; everything before it has then
// been committed.
func (c *Cache) change(ctx context.Context, e *entry) (answered bool, err error) {
	if c.deferrable(ctx, e) {
		if err := c.checkEntry(ctx, e); err != nil {
			return true, err
		}
		e.change.Caller, e.change.Discard = caller(ctx), data.DiscardCommand(file.DiscardOf(ctx))
		// The leader must repeat this node's decision, even if it learns later that the gate is open.
		e.change.Format_014 = c.cfg.Formats.Check(dc.Format014) == nil
		for range maxAcquires {
			answered, err := c.apply(ctx, e)
			if k := c.keeper.Load(); k != nil && answered && err == nil {
				(*k).Changing(ctx, e.Touched)
			}
			if answered {
				return true, err
			}
			near := e.Lacks != 0 && c.GroupOfInode(e.Lacks) == c.GroupOfInode(e.inos[0])
			if !near || !isTree(c.treeOf(ctx, e.Lacks)) || !c.acquire(ctx, e.Lacks, e.change.GetMake() == nil) {
				break
			}
		}
	}
	err = c.passOn(ctx, e)
	return err != nil, err
}

// passOn prepares for sending e to the leader, unless its tree has failed.
func (c *Cache) passOn(ctx context.Context, e *entry) error {
	if err := c.yield(ctx, e.inos...); err != nil {
		return err
	}
	return c.checkEntry(ctx, e)
}

// deferrable sets e.trees and e.failures.
func (c *Cache) deferrable(ctx context.Context, e *entry) bool {
	e.failures = c.failures.Load()
	for _, ino := range e.inos {
		tree := c.treeOf(ctx, ino)
		if !isTree(tree) {
			return false
		}
		e.trees = append(e.trees, tree)
	}
	return !slices.ContainsFunc(e.blocks, func(l file.Location) bool { return l.Unstored == nil }) &&
		data.Deferrable(e.change) && c.mayDefer(ctx)
}

// yield prepares for a change of inos at the leader: it commits the log, and gives them back if they are held.
func (c *Cache) yield(ctx context.Context, inos ...file.Ino) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.session
	if !slices.ContainsFunc(inos, func(ino file.Ino) bool { return s.holding(ino) != nil }) {
		return c.drainLocked(ctx)
	}
	c.refused.set(askAgainAfter, inos...) // more such changes are likely
	return c.awaitEndLocked(ctx, s)
}

func newEntry(inos ...file.Ino) *entry {
	return &entry{inos: inos, change: &command.DataCommand{Now: time.Now().UnixNano()}}
}

func caller(ctx context.Context) *command.DataCaller {
	p, _ := dc.PrincipalOf(ctx)
	return &command.DataCaller{Uid: p.UID, Gid: p.GID, Groups: p.Groups}
}

// Make creates a file of any type.
func (c *Cache) Make(ctx context.Context, m file.Make) (a file.Attr, existed bool, err error) {
	e := newEntry(m.Dir)
	e.open = m.Open
	e.change.Op = &command.DataCommand_Make{Make: &command.DataMake{
		Parent: uint64(m.Dir), Name: []byte(m.Name), Mode: m.Mode, Rdev: m.Rdev, Target: m.Target,
		Exclusive: m.Exclusive, FullMode: m.FullMode, Nameless: m.Nameless, Linkable: m.Linkable,
		Whiteout: m.Mode&file.TypeMask == file.CharDev && m.Rdev == 0, Fill: data.FillCommand(m.Fill),
		ImageUid: m.Image.UID, ImageGid: m.Image.GID, Disk: m.Disk,
	}}
	if answered, err := c.change(ctx, e); answered {
		return attrOf(e.Result.GetInode()), e.Result.GetExisted(), err
	}
	return c.Data.Make(ctx, m)
}

// Link gives a file another name.
func (c *Cache) Link(ctx context.Context, ino, dir file.Ino, name string) (file.Attr, error) {
	e := newEntry(dir, ino)
	e.change.Op = &command.DataCommand_Link{Link: &command.DataLink{
		Ino: uint64(ino), Parent: uint64(dir), Name: []byte(name),
	}}
	if answered, err := c.change(ctx, e); answered {
		return attrOf(e.Result.GetInode()), err
	}
	return c.Data.Link(ctx, ino, dir, name)
}

// Unlink removes a name, or with rmdir an empty directory.
func (c *Cache) Unlink(ctx context.Context, dir file.Ino, name string, rmdir bool) (gone file.Ino, err error) {
	e := newEntry(dir)
	e.change.Op = &command.DataCommand_Unlink{Unlink: &command.DataUnlink{
		Parent: uint64(dir), Name: []byte(name), Dir: rmdir,
	}}
	if answered, err := c.change(ctx, e); answered {
		return file.Ino(e.Result.GetGone()), err
	}
	return c.Data.Unlink(ctx, dir, name, rmdir)
}

// Rename moves a name.
func (c *Cache) Rename(
	ctx context.Context, dir file.Ino, name string, newDir file.Ino, newName string, flags uint32,
) (gone file.Ino, err error) {
	e := newEntry(dir, newDir)
	e.change.Op = &command.DataCommand_Rename{Rename: &command.DataRename{
		Parent: uint64(dir), Name: []byte(name), NewParent: uint64(newDir), NewName: []byte(newName),
		Flags: flags, Whiteout: flags&data.RenameWhiteout != 0,
	}}
	if answered, err := c.change(ctx, e); answered {
		return file.Ino(e.Result.GetGone()), err
	}
	return c.Data.Rename(ctx, dir, name, newDir, newName, flags)
}

// SetAttr changes attributes.
func (c *Cache) SetAttr(ctx context.Context, ino file.Ino, a file.SetAttr) (file.Attr, error) {
	e := newEntry(ino)
	e.change.Op = &command.DataCommand_SetAttr{SetAttr: &command.DataSetAttr{
		Ino: uint64(ino), Mode: a.Mode, Uid: a.UID, Gid: a.GID, Size: a.Size, Atime: a.Atime, Mtime: a.Mtime,
		TimesNow: a.Now, Open: a.Open, ImageUid: a.ImageUID, ImageGid: a.ImageGID,
	}}
	if answered, err := c.change(ctx, e); answered {
		return attrOf(e.Result.GetInode()), err
	}
	return c.Data.SetAttr(ctx, ino, a)
}

// SetXattr sets an extended attribute.
func (c *Cache) SetXattr(ctx context.Context, ino file.Ino, name string, value []byte, flags uint32) error {
	e := newEntry(ino)
	e.change.Op = &command.DataCommand_SetXattr{SetXattr: &command.DataSetXattr{
		Ino: uint64(ino), Name: []byte(name), Value: bytes.Clone(value), Flags: flags,
	}}
	if answered, err := c.change(ctx, e); answered {
		return err
	}
	return c.Data.SetXattr(ctx, ino, name, value, flags)
}

// RemoveXattr removes an extended attribute.
func (c *Cache) RemoveXattr(ctx context.Context, ino file.Ino, name string) error {
	e := newEntry(ino)
	e.change.Op = &command.DataCommand_RemoveXattr{RemoveXattr: &command.DataRemoveXattr{
		Ino: uint64(ino), Name: []byte(name),
	}}
	if answered, err := c.change(ctx, e); answered {
		return err
	}
	return c.Data.RemoveXattr(ctx, ino, name)
}

// Commit publishes written data.
func (c *Cache) Commit(ctx context.Context, w file.Commit) (file.Attr, error) {
	e := commitEntry(w)
	if answered, err := c.write(ctx, e, w.Blocks); answered {
		return attrOf(e.Result.GetInode()), err
	}
	return c.Data.Commit(ctx, w)
}

// CommitTimes is Commit, and sets the times of a as well if the caller owns the file.
func (c *Cache) CommitTimes(ctx context.Context, w file.Commit, a file.SetAttr) (_ file.Attr, set bool, err error) {
	e := commitEntry(w)
	if a.Mtime != nil {
		e.change.GetCommit().Times = &command.DataTimes{Atime: a.Atime, Mtime: *a.Mtime}
	}
	if answered, err := c.write(ctx, e, w.Blocks); answered {
		return attrOf(e.Result.GetInode()), e.Result.GetTimesSet(), err
	}
	return c.Data.CommitTimes(ctx, w, a)
}

func commitEntry(w file.Commit) *entry {
	m := &command.DataCommit{
		Ino: uint64(w.Ino), HasInline: w.Inline != nil, InlineOff: w.InlineOff, Inline: bytes.Clone(w.Inline),
		Fold: w.Fold, FoldLen: w.FoldLen, Size: w.Size, KeepSize: w.KeepSize,
	}
	if r := w.IfUnchanged; r.Version != 0 {
		m.IfUnchanged = &command.DataRevision{Version: r.Version, Ctime: r.Ctime}
	}
	for _, l := range w.Blocks {
		m.Blocks = append(m.Blocks, location(l))
	}
	for _, p := range w.Pieces {
		piece := &command.DataPiece{Off: p.Off, Len: p.Len, BlockOff: p.BlockOff}
		if !p.Block.IsZero() {
			piece.Block = p.Block.Bytes()
		}
		m.Pieces = append(m.Pieces, piece)
	}
	e := newEntry(w.Ino)
	e.change.Now, e.change.Op = cmp.Or(w.Mtime, e.change.Now), &command.DataCommand_Commit{Commit: m}
	return e
}

// An unsentError tells the mount that an append has not happened, even if it timed out, and can be tried again.
type unsentError struct{ error }

func (e unsentError) Unwrap() error { return e.error }
func (unsentError) Unsent()         {}

// Append adds data at the end of a file.
func (c *Cache) Append(ctx context.Context, a file.Append) (at file.Attr, off int64, err error) {
	m := &command.DataAppend{Ino: uint64(a.Ino), Inline: bytes.Clone(a.Inline), Fold: a.Fold, FoldLen: a.FoldLen}
	var blocks []file.Location
	if !a.Block.Block.IsZero() {
		m.Block, blocks = location(a.Block), []file.Location{a.Block}
	}
	e := newEntry(a.Ino)
	e.change.Now, e.change.Op = a.Mtime, &command.DataCommand_Append{Append: m}
	if answered, err := c.write(ctx, e, blocks); answered {
		if err != nil {
			err = unsentError{err}
		}
		return attrOf(e.Result.GetInode()), e.Result.GetOffset(), err
	}
	if blocks != nil {
		a.Block = blocks[0]
	}
	return c.Data.Append(ctx, a)
}

// Clone makes one file share the blocks of another. It is never deferred, so it returns dc.Unsupported for a small
// delegated file: copy it.
func (c *Cache) Clone(ctx context.Context, w file.Clone) (n int64, to file.Attr, err error) {
	if c.holds(w.From) || c.holds(w.To) {
		if from, err := c.Stat(ctx, w.From, 0); err == nil && from.Size <= maxCopyBytes {
			return 0, to, dc.Errorf(dc.Unsupported, "clone", w.To.String(), "with write-back small files are copied")
		}
	}
	if err := cmp.Or(c.yield(ctx, w.To, w.From), c.CheckTree(ctx, w.To)); err != nil {
		return 0, to, err
	}
	return c.Data.Clone(ctx, w)
}

// RemoveTree removes a name and all below it. It is never deferred.
func (c *Cache) RemoveTree(ctx context.Context, dir file.Ino, name string) (gone file.Ino, err error) {
	if err := c.passOn(ctx, newEntry(dir)); err != nil {
		return 0, err
	}
	return c.Data.RemoveTree(ctx, dir, name)
}

// CloneTree copies a file or tree, after this node's earlier changes. It is never deferred.
func (c *Cache) CloneTree(ctx context.Context, clone file.TreeClone) error {
	bounded, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	if err := c.passOn(bounded, newEntry(clone.Dir)); err != nil {
		return err
	}
	return c.Data.CloneTree(ctx, clone)
}

// Configure changes the settings of a tree, and acknowledges a loss that it had before the call. It is never deferred.
func (c *Cache) Configure(ctx context.Context, dir file.Ino, s file.Settings) error {
	acknowledges := s.Writeback != file.Inherited && c.failure(dir).cause != nil
	err := c.yield(ctx, dir)
	if err == nil && !acknowledges {
		err = c.CheckTree(ctx, dir)
	}
	if err != nil {
		return err
	}
	if err = c.Data.Configure(ctx, dir, s); err == nil && acknowledges {
		c.acknowledge(dir)
	}
	c.disabled.clear()
	c.unknown.clear()
	c.refused.clear()
	return err
}
