package datafs

import (
	"context"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/fuseattr"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// quotaStatFsTimeout is how long statfs(2) waits for quotas before it shows the whole filesystem.
const quotaStatFsTimeout = 4 * time.Second

// nestingScanTimeout is how long a tree that gets a quota is searched for others.
const nestingScanTimeout = 2 * time.Second

// awaitCounted waits until quotas include all files of their trees, and no others. The count passes from group to
// group, so one reading can miss it.
func (f *FS) awaitCounted(ctx context.Context, dirs ...file.Ino) (err error) {
	if err := f.node.CommitDeferred(ctx); err != nil {
		return err
	}
	for _, dir := range dirs {
		var u file.QuotaUsage
		for complete := 0; complete < 2; {
			if u, err = f.quotaUsage(ctx, dir, dir, u); err != nil {
				return err
			}
			if complete++; u.Counting {
				complete = 0
				time.Sleep(quotaPoll)
			}
		}
	}
	return nil
}

// setQuota changes a limit, and returns once all nodes go by it, unless the tree takes long to count.
func (f *FS) setQuota(ctx context.Context, service Configurer, dir file.Ino, change file.Settings) error {
	before, err := f.cfg.Service.Stat(ctx, dir, 0)
	if err != nil && dc.KindOf(err) != dc.Stale {
		return err
	}
	if err := f.checkNesting(ctx, before, change); err != nil {
		return err
	}
	if err := service.Configure(ctx, dir, change); err != nil {
		return err
	}
	f.quotas.seen.Store(true)
	defer f.refreshWriters(ctx)
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout/2)
	defer cancel()
	lowers := func(was, now int64) bool { return now > 0 && was == 0 || now != 0 && was > max(now, 0) }
	was := before.Settings
	if before.Quotas.Has(dir) && before.Version > 1 &&
		(lowers(was.QuotaBytes, change.QuotaBytes) || lowers(was.QuotaFiles, change.QuotaFiles)) {
		time.Sleep(quotaFreshFor) // nodes may have allowances from the old limit, which must not outlive it
	}
	_ = f.publishDirty(ctx)      // buffered writes are in no account of the new quota
	_ = f.awaitCounted(ctx, dir) // the count goes on without the caller
	return nil
}

// checkNesting refuses a new quota that would put one further down beyond the limit, as far as a short scan finds.
func (f *FS) checkNesting(ctx context.Context, dir file.Attr, change file.Settings) error {
	const withoutSubdirectories = 2 // links
	if max(change.QuotaBytes, change.QuotaFiles) <= 0 || dir.Quotas.Has(dir.Ino) || dir.Nlink <= withoutSubdirectories {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, nestingScanTimeout)
	defer cancel()
	if tree, _ := f.measure(ctx, dir); tree.quotaDepth() >= file.MaxNestedQuotas {
		return dc.Errorf(dc.Invalid, "", "", "a directory further down lies in %d quotas, which is the limit",
			tree.quotaDepth())
	}
	return nil
}

// usageNow reads a quota's usage, which includes what this node has deferred.
func (f *FS) usageNow(ctx context.Context, dir file.Ino) (file.QuotaUsage, error) {
	if err := f.node.CommitDeferred(ctx); err != nil {
		return file.QuotaUsage{}, err
	}
	return f.quotaUsage(ctx, dir, dir, file.QuotaUsage{})
}

// showQuotas makes statfs(2) of an inode show the quotas that have the fewest bytes and the fewest files left.
func (f *FS) showQuotas(ctx context.Context, ino file.Ino, out *fuse.StatfsOut) {
	ctx, cancel := context.WithTimeout(ctx, quotaStatFsTimeout)
	defer cancel()
	quotas, _ := f.quotasOf(ctx, ino) // df(1) must work without a quorum
	clusterFree, limited := out.Bavail, false
	for _, dir := range quotas {
		u, err := f.usageNow(ctx, dir)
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

// A quotaTallier answers for a directory from the counts of its quota. It scans only while those are incomplete.
type quotaTallier struct {
	file.Tallier
	fs    *FS
	dir   file.Ino
	usage file.QuotaUsage
}

func (q *quotaTallier) Run(ctx context.Context) (_ file.Tally, err error) {
	bounded, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	if err := q.fs.rights.Permit(bounded, file.Access{Ino: q.dir, Name: ".", Want: file.MayRead, Subtree: true}); err != nil {
		return file.Tally{}, err
	}
	if q.usage, err = q.fs.usageNow(bounded, q.dir); err != nil {
		return file.Tally{}, err
	}
	u := q.usage
	if u.Counting || u.Removing || u.Limit == (file.Amount{}) {
		return q.Tallier.Run(ctx)
	}
	u.Sum.Add(file.Tally{Files: 1, Dirs: 1})
	return u.Sum, nil
}

// pairs returns the lines that .dc/stat has only for a directory with a quota.
func (q *quotaTallier) pairs() []synth.Pair {
	return []synth.Pair{
		{Key: "quota_bytes", Value: q.usage.Limit.Bytes},
		{Key: "quota_files", Value: q.usage.Limit.Files},
		{Key: "quota_counting", Value: q.usage.Counting},
	}
}
