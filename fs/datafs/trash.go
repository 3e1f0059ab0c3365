package datafs

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/service"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	removalPause = 30 * time.Second // after so long, a process's removals go into a new entry
	maxRemovers  = 4096
	// maxClimb ends the search for a trash in directories that form a loop.
	maxClimb = 1 << 20
	// A directory above a removed name is waited for so long, unless there may be a trash.
	aboveTimeout = time.Second
)

// errTooDeep refuses a removal that the trash could not take.
var errTooDeep = dc.Errorf(dc.NameTooLong, "remove", "",
	"the name is more than %d directories below its trash, which cannot keep it; move it up, or write remove-tree to "+
		"the .dc/ctl of a directory further up", file.MaxTrashDepth)

// trashUse is what a node knows about the use of trashes (docs/design/trash.md).
type trashUse struct {
	seen   atomic.Bool  // some directory has one
	silent atomic.Int64 // when a directory above a removed name last gave no answer, in Unix nanoseconds

	mu       sync.Mutex
	removers map[removerKey]remover
}

type removerKey struct{ process, uid uint32 }

// A remover is a process that is removing names.
type remover struct {
	id          uint64
	began, last time.Time
}

func (u *trashUse) note(a file.Attr) {
	if a.Trash != 0 {
		u.seen.Store(true)
	}
}

func (u *trashUse) remover(ctx context.Context) remover {
	who, _ := dc.PrincipalOf(ctx)
	key, now := removerKey{synth.Process(ctx), who.UID}, time.Now()
	over := func(_ removerKey, r remover) bool { return now.Sub(r.last) > removalPause }
	u.mu.Lock()
	defer u.mu.Unlock()
	r := u.removers[key]
	if over(key, r) {
		r = remover{id: rand.Uint64(), began: now}
		if maps.DeleteFunc(u.removers, over); u.removers == nil || len(u.removers) >= maxRemovers {
			u.removers = map[removerKey]remover{}
		}
	}
	r.last = now
	u.removers[key] = r
	return r
}

// statAboveRemoval is statAbove for a directory above dir. If that does not answer and the cluster has never had a
// trash, it returns the zero Attr too.
func (f *FS) statAboveRemoval(ctx context.Context, dir, ino file.Ino) (file.Attr, error) {
	finder := f.node.TrashFinder
	if finder == nil || f.trash.seen.Load() {
		return f.node.StatAbove(ctx, ino)
	}
	if time.Since(timeOf(f.trash.silent.Load())) > service.FailureRecent {
		soon, cancel := context.WithTimeout(ctx, aboveTimeout)
		defer cancel()
		if a, err := f.node.StatAbove(soon, ino); err == nil || dc.KindOf(err) != dc.Unavailable {
			return a, err
		}
		f.trash.silent.Store(nowNano())
	}
	if none, err := finder.Trashless(ctx, dir); none || err != nil {
		return file.Attr{}, err
	}
	return f.node.StatAbove(ctx, ino)
}

// discardIn finds out where the names of dir go when they are removed, and how far dir is below that tree's top. It
// leaves out the remover.
func (f *FS) discardIn(ctx context.Context, dir file.Ino) (d file.Discard, depth int, err error) {
	decided := false
	for ino, up := dir, 0; ino != 0 && up < maxClimb; up++ {
		var a file.Attr
		if !decided {
			a, err = f.statAboveRemoval(ctx, dir, ino)
		} else if leased, left := f.cfg.Service.Leased(ino); left > 0 { // a trash around the tree is not worth a wait
			a = leased
		}
		if err != nil || a.IsTrash {
			return file.Discard{Final: a.IsTrash}, 0, err
		}
		if f.trash.note(a); !decided && a.Settings.Trash > 0 {
			d.Tree, d.Trash, depth = a.Ino, a.Trash, up
		}
		if decided = decided || a.Settings.Trash != 0; ino == file.Root {
			break
		}
		ino = a.Parent
	}
	return d, depth, nil
}

// inTrash returns the trash that a lies in, or the zero Attr if it finds none before ctx ends.
func (f *FS) inTrash(ctx context.Context, a file.Attr) file.Attr {
	for dir := range file.Climb(a.Parent, func(ino file.Ino) (file.Attr, error) { return f.node.StatAbove(ctx, ino) }) {
		if dir.IsTrash {
			return dir
		}
	}
	return file.Attr{}
}

// discarding returns the ctx for removing a name of dir, or for replacing it by one of the directory source.
func (f *FS) discarding(ctx context.Context, dir, source file.Ino) (context.Context, error) {
	d, depth, err := f.discardIn(ctx, dir)
	switch {
	case err != nil || d == (file.Discard{}):
		return ctx, err
	case depth > file.MaxTrashDepth:
		return ctx, errTooDeep
	case d.Trash != 0:
		d.Remover = f.trash.remover(ctx).id
	}
	if d.Trash != 0 && source != dir {
		from, _, err := f.discardIn(ctx, source)
		if d.Restoring = from.Final; err != nil {
			return ctx, err
		}
	}
	return file.WithDiscard(ctx, d), nil
}

// replacing is discarding for a rename, which may not remove anything.
func (f *FS) replacing(ctx context.Context, in *fuse.RenameIn, newName string) (context.Context, error) {
	replaces := in.Flags&(unix.RENAME_EXCHANGE|unix.RENAME_NOREPLACE) == 0
	if !replaces && !f.trash.seen.Load() {
		return ctx, nil
	}
	ctx, err := f.discarding(ctx, file.Ino(in.Newdir), file.Ino(in.NodeId))
	if err != errTooDeep {
		return ctx, err
	}
	_, absent := f.cfg.Service.Lookup(ctx, file.Ino(in.Newdir), newName)
	if !replaces || errors.Is(absent, dc.NotFound) {
		return ctx, nil
	}
	return ctx, err
}

// unlink removes a name or an empty directory, into the trash if there is one.
func (f *FS) unlink(ctx context.Context, dir file.Ino, name string, rmdir bool) (gone file.Ino, err error) {
	if err := f.checkNotMounted(ctx, dir, name); err != nil {
		return 0, err
	}
	discarding, err := f.discarding(ctx, dir, dir)
	if err != nil {
		return 0, err
	}
	var removed file.Attr
	if rmdir && f.trash.seen.Load() {
		removed, _ = f.cfg.Service.Lookup(ctx, dir, name) // Unlink reports what is wrong
	}
	if gone, err = f.cfg.Service.Unlink(discarding, dir, name, rmdir); err == nil && removed.Trash != 0 {
		if err := f.reassemble(context.WithoutCancel(ctx), removed.Trash); err != nil {
			f.cfg.Log.Info("some files of a removed tree stay in its own trash", "inode", uint64(gone), "err", err)
		}
	}
	return gone, err
}

// unlinkTree removes a name of any kind, into the trash if there is one. The kernel is then shown a directory's new
// place: rename(2) fails with ESTALE if it is the first to find a directory under another parent.
func (f *FS) unlinkTree(ctx context.Context, dir file.Ino, name string) (gone file.Ino, err error) {
	if ctx, err = f.discarding(ctx, dir, dir); err != nil {
		return 0, err
	}
	var top file.Attr
	if f.trash.seen.Load() {
		top, _ = f.cfg.Service.Lookup(ctx, dir, name) // RemoveTree reports what is wrong
	}
	gone, err = f.cfg.Service.RemoveTree(ctx, dir, name)
	if moves := f.node.Moves; moves != nil && err == nil && top.IsDir() && !f.guest && f.kernel.Knows(top.Ino) {
		f.followMove(f.node.AsDaemon(ctx), moves, top.Ino)
	}
	return gone, err
}

// reassemble follows `rm -rf` of a directory that has a trash. That is now in a trash further up, and its files
// in its own. They are moved back into it, so that one mv restores the tree. What is not reached in time stays safe.
func (f *FS) reassemble(ctx context.Context, ino file.Ino) error {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	trash, err := f.cfg.Service.Stat(ctx, ino, 0)
	if err != nil || trash.Parent == 0 {
		return err
	}
	began := f.trash.remover(ctx).began.UnixNano()
	for after := ""; ; {
		page, err := f.cfg.Service.List(ctx, ino, after, service.DirPage)
		if err != nil || len(page) == 0 {
			return err
		}
		for _, e := range page {
			after = e.Name
			if _, dated := file.UndatedName(e.Name); dated || e.Attr.Ctime < began {
				continue
			}
			_, err := f.cfg.Service.Rename(ctx, ino, e.Name, trash.Parent, e.Name, unix.RENAME_NOREPLACE)
			if ctx.Err() != nil {
				return err
			}
		}
	}
}
