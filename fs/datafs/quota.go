package datafs

import (
	"context"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/quota"
	"missingos/srv/dc/file"
)

// Package quota has the accounts. This file gives them the node's open files.

// FillingQuotas reports the quotas that are at least so full, among those that this node has written to. It goes on
// reading their usage for as long as they are. name is a path that begins with /dc/data, or else the directory's inode.
// Calls must not overlap.
func (f *FS) FillingQuotas(ctx context.Context, percent int64, report func(name string, limit, used file.Amount)) {
	f.quotas.Filling(ctx, percent, report)
}

// reserveRename finds room for what a rename brings into quotas, under a deadline of its own.
func (f *FS) reserveRename(
	cancel <-chan struct{}, in *fuse.RenameIn, name, newName string,
) (quota.Reservation, fuse.Status) {
	if !f.quotas.Concerns(in) {
		return nil, fuse.OK
	}
	ctx, stop := f.req.Context(cancel, &in.InHeader, quota.MoveTimeout)
	defer stop()
	if err := f.rights.Admit(ctx); err != nil {
		return nil, f.req.Status(ctx, err)
	}
	room, err := f.quotas.ReserveRename(ctx, in, name, newName)
	return room, f.req.Status(ctx, err)
}

// quotaCore is the quota.Core of a node.
type quotaCore struct{ *shared }

func (s quotaCore) FlushIn(ctx context.Context, dir file.Ino) error {
	return s.flushWhere(ctx, func(n *inode) bool { return n.dirtySince(0) && n.quota.LimitedBy(dir) })
}

func (s quotaCore) Publish(ctx context.Context, a file.Attr) (file.Attr, error) {
	a = s.saw(a)
	n := s.open(a.Ino)
	if n == nil || !n.dirtySince(0) {
		return a, nil
	}
	if err := unlessRefused(n.flush(ctx)); err != nil {
		return a, err
	}
	return s.saw(n.attr()), nil
}

func (s quotaCore) PublishAll(ctx context.Context) error { return s.publishDirty(ctx) }

func (s quotaCore) RefreshWriters(ctx context.Context) {
	for _, n := range s.openInodes() {
		if file.Claim(n.inUse.Load())&file.ClaimWrite != 0 {
			// The count can be complete before the file's lease is revoked, and no lease answers a check of access.
			_, _ = s.cfg.Service.Stat(ctx, n.ino, unix.W_OK)
			_ = n.refresh(ctx) // otherwise it learns at its next commit
		}
	}
}

func (s quotaCore) Timeout() time.Duration { return s.requests.Timeout() }

// quotaInode is the quota.Inode of an open file.
type quotaInode struct{ *inode }

func (n quotaInode) Attr() file.Attr { return n.attr() }

func (n quotaInode) Dirty() bool { return n.dirtySince(0) }

func (n quotaInode) Saw(a file.Attr) { n.saw(a) }

func (n quotaInode) Settled(ctx context.Context, a file.Attr) (file.Attr, error) {
	return n.settled(ctx, a)
}
