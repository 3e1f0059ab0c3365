package quota

import (
	"context"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/fuseattr"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// statFsTimeout is how long statfs(2) waits for quotas before it shows the whole filesystem.
const statFsTimeout = 4 * time.Second

// nestingScanTimeout is how long a tree that gets a quota is searched for others.
const nestingScanTimeout = 2 * time.Second

// awaitCounted waits until quotas include all files of their trees, and no others. The count passes from group to
// group, so one reading can miss it.
func (q *Accounts) awaitCounted(ctx context.Context, dirs ...file.Ino) (err error) {
	if err := q.node.CommitDeferred(ctx); err != nil {
		return err
	}
	for _, dir := range dirs {
		var u file.QuotaUsage
		for complete := 0; complete < 2; {
			if u, err = q.quotaUsage(ctx, dir, dir, u); err != nil {
				return err
			}
			complete++
			if u.Counting {
				complete = 0
				time.Sleep(poll)
			}
		}
	}
	return nil
}

// Set changes a limit, and returns once all nodes go by it, unless the tree takes long to count.
//
//  1. Check the nesting, and store the setting.
//  2. If the limit is lower, wait until the allowances of all nodes have ended.
//  3. Publish this node's writes, wait for the count, and let the open files learn of the quota.
func (q *Accounts) Set(ctx context.Context, dir file.Ino, change file.Settings) error {
	before, err := q.node.Stat(ctx, dir, 0)
	if err != nil && dc.KindOf(err) != dc.Stale {
		return err
	}
	if err := q.checkNesting(ctx, before, change); err != nil {
		return err
	}
	if err := q.node.Configurer.Configure(ctx, dir, change); err != nil {
		return err
	}
	q.seen.Store(true)
	defer q.refreshWriters(ctx)
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout/2)
	defer cancel()
	lowers := func(was, now int64) bool { return now > 0 && was == 0 || now != 0 && was > max(now, 0) }
	was := before.Settings
	if before.Quotas.Has(dir) && before.Version > 1 &&
		(lowers(was.QuotaBytes, change.QuotaBytes) || lowers(was.QuotaFiles, change.QuotaFiles)) {
		time.Sleep(freshFor) // nodes may have allowances from the old limit, which must not outlive it
	}
	_ = q.core.PublishAll(ctx)   // buffered writes are in no account of the new quota
	_ = q.awaitCounted(ctx, dir) // the count goes on without the caller
	return nil
}

// checkNesting refuses a new quota that would put one further down beyond the limit, as far as a short scan finds.
func (q *Accounts) checkNesting(ctx context.Context, dir file.Attr, change file.Settings) error {
	const withoutSubdirectories = 2 // links
	if max(change.QuotaBytes, change.QuotaFiles) <= 0 || dir.Quotas.Has(dir.Ino) || dir.Nlink <= withoutSubdirectories {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, nestingScanTimeout)
	defer cancel()
	if tree, _ := q.measure(ctx, dir); tree.quotaDepth() >= file.MaxNestedQuotas {
		return dc.Errorf(dc.Invalid, "", "", "a directory further down lies in %d quotas, which is the limit",
			tree.quotaDepth())
	}
	return nil
}

// Usage reads a quota's usage, which includes what this node has deferred.
func (q *Accounts) Usage(ctx context.Context, dir file.Ino) (file.QuotaUsage, error) {
	if err := q.node.CommitDeferred(ctx); err != nil {
		return file.QuotaUsage{}, err
	}
	return q.quotaUsage(ctx, dir, dir, file.QuotaUsage{})
}

// StatFs makes statfs(2) of an inode show the quotas that have the fewest bytes and the fewest files left.
func (q *Accounts) StatFs(ctx context.Context, ino file.Ino, out *fuse.StatfsOut) {
	ctx, cancel := context.WithTimeout(ctx, statFsTimeout)
	defer cancel()
	quotas, _ := q.quotasOf(ctx, ino) // df(1) must work without a quorum
	clusterFree, limited := out.Bavail, false
	for _, dir := range quotas {
		u, err := q.Usage(ctx, dir)
		if err != nil {
			return
		}
		free := u.Limit.Minus(u.Used())
		if blocks := uint64(free.Bytes) / fuseattr.BlockBytes; u.Limit.Bytes > 0 && (!limited || blocks <= out.Bfree) {
			out.Blocks, limited = (uint64(u.Limit.Bytes)+fuseattr.BlockBytes-1)/fuseattr.BlockBytes, true
			out.Bfree, out.Bavail = blocks, min(blocks, clusterFree)
		}
		if u.Limit.Files > 0 && uint64(free.Files) <= out.Ffree {
			out.Files, out.Ffree = uint64(u.Limit.Files), uint64(free.Files)
		}
	}
}
