package datafs

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// copiesRenameTimeout is short because the kernel runs one rename between directories at a time on a mount.
const copiesRenameTimeout = dc.OpTimeout / 2

// replicateReplacing gives a file its second copy before it takes the place of one that has several. If that cannot be
// done soon, EXDEV makes mv(1) copy the data.
func (f *FS) replicateReplacing(ctx context.Context, from, to renameEnd) error {
	service := f.replicator
	if service == nil || !service.CanReplicate() {
		return nil
	}
	a, err := f.cfg.Service.Lookup(ctx, from.dir, from.name)
	if err != nil || !a.IsRegular() || a.Allocated == 0 {
		return unlessUnreachable(err)
	}
	target, err := f.cfg.Service.Lookup(ctx, to.dir, to.name)
	if err != nil || !target.IsRegular() || target.Layout.Replicas() == 1 || target.Ino == a.Ino {
		return unlessUnreachable(err)
	}
	single, err := f.singleBlocks(ctx, a.Ino)
	if err != nil || len(single) == 0 {
		return unlessUnreachable(err)
	}
	if theirs, err := f.singleBlocks(ctx, target.Ino); err == nil && len(theirs) > 0 { // the target is no safer
		return nil
	}
	if a.Layout.Replicas() == 1 {
		if !f.asksForSeveralCopies(ctx, file.Attr{Nlink: 1, Parent: to.dir}) {
			return nil
		}
		err = f.raiseLayout(ctx, a.Ino, to.dir)
	}
	if err == nil {
		err = awaitSecondCopies(ctx, service, a.Ino, single)
	}
	if err == nil || ctx.Err() != nil {
		return err
	}
	kind := dc.CrossDevice
	if from.dir == to.dir {
		kind = dc.Unavailable
	}
	return dc.Errorf(kind, "rename", from.name, "the file has one copy, and would replace one that has several (%v); "+
		"try again, or copy it", err)
}

// unlessUnreachable leaves it to the rename to refuse a file that is gone, or that a worker's user may not read.
func unlessUnreachable(err error) error {
	if errors.Is(err, dc.NotFound) || errors.Is(err, dc.Stale) || errors.Is(err, dc.Denied) {
		return nil
	}
	return err
}

// singleBlocks lists the blocks of a file that seem to be on one node.
func (f *FS) singleBlocks(ctx context.Context, ino file.Ino) (single []file.BlockID, _ error) {
	for from := int64(0); ; {
		c, err := f.cfg.Service.Content(ctx, ino, from)
		if err != nil {
			return nil, err
		}
		single, from = append(single, singleBlocksOf(&c)...), c.To
		if from >= c.Attr.Size {
			return single, nil
		}
	}
}

// raiseLayout gives a file the number of copies of dir. It gets that with a name there, and keeps it without the name.
func (f *FS) raiseLayout(ctx context.Context, ino, dir file.Ino) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), dc.OpTimeout)
	defer cancel()
	name := ".rename-" + rand.Text()
	if _, err := f.cfg.Service.Link(ctx, ino, dir, name); err != nil {
		return err
	}
	if _, err := f.cfg.Service.Unlink(file.WithDiscard(ctx, file.Discard{Final: true}), dir, name, false); err != nil {
		return err
	}
	return f.node.CommitDeferred(ctx)
}

func awaitSecondCopies(ctx context.Context, service Replicator, ino file.Ino, ids []file.BlockID) (err error) {
	ctx, cancel := context.WithTimeout(ctx, copiesRenameTimeout)
	defer cancel()
	for left := range slices.Chunk(ids, copiesAtOnce) {
		for len(left) > 0 {
			if left, err = service.SingleCopies(ctx, ino, left); err != nil {
				return err
			}
			if len(left) > 0 && !retry.Sleep(ctx, copiesPoll) {
				return dc.Wrap(ctx.Err(), "wait for the second copy", "")
			}
		}
	}
	return nil
}
