package datafs

import (
	"context"
	"maps"
	"slices"

	"missingos/srv/dc/file"
)

// The trash counts towards no quota. What this node adds to a file there counts here, for as long as the file is open
// (docs/design/quotas.md#files-in-the-trash).

// inodeQuotas is what limits the growth of an open file. It is under inode.mu.
type inodeQuotas struct {
	parent  file.Ino    // with counted, the attributes that the rest was worked out for
	counted file.Quotas // whose stored counts include the file
	limits  file.Quotas // those, and in the trash the quotas that it came from
	base    int64       // its bytes before it went there
}

// limits returns the quotas that limit the growth of the file, whose attributes are a.
func (n *inode) limits(ctx context.Context, a file.Attr) file.Quotas {
	n.mu.Lock()
	q := n.quotas
	n.mu.Unlock()
	if q.parent != a.Parent || q.counted != a.Quotas {
		q.parent, q.counted, q.limits = a.Parent, a.Quotas, n.fs.limitsOf(ctx, a, q.limits)
		n.fs.quotas.setTrashed(n, q.limits != q.counted)
	}
	if q.limits == q.counted {
		q.base = a.Allocated
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.quotas = q
	return q.limits
}

// limitsOf adds to a file's quotas, if it lies in a trash, those that it had before and those of the trash's tree.
func (f *FS) limitsOf(ctx context.Context, a file.Attr, before file.Quotas) file.Quotas {
	left := a.Quotas.With(before) != a.Quotas
	if !left && (a.Quotas != "" || !f.trash.seen.Load() || !f.quotas.seen.Load()) {
		return a.Quotas
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), aboveTimeout)
	defer cancel()
	trash := f.inTrash(ctx, a)
	if !trash.IsTrash {
		return a.Quotas
	}
	top, _ := f.node.StatAbove(ctx, trash.Parent) // without an answer, the earlier quotas have to do
	return a.Quotas.With(before).With(top.Quotas)
}

// limitedBy tells whether a quota counts what is written to the file.
func (n *inode) limitedBy(dir file.Ino) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.last.Quotas.Has(dir) || n.quotas.limits.Has(dir)
}

func (q *quotaAccounts) setTrashed(n *inode, trashed bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !trashed {
		delete(q.trashed, n)
		return
	}
	if q.trashed == nil {
		q.trashed = map[*inode]bool{}
	}
	q.trashed[n] = true
}

// trashedBytes is how much has been committed to the open files that have left a quota for the trash.
func (q *quotaAccounts) trashedBytes(dir file.Ino) (sum int64) {
	q.mu.Lock()
	files := slices.Collect(maps.Keys(q.trashed))
	q.mu.Unlock()
	for _, n := range files {
		n.mu.Lock()
		if n.quotas.limits.Has(dir) && !n.last.Quotas.Has(dir) {
			sum += max(n.last.Allocated-n.quotas.base, 0)
		}
		n.mu.Unlock()
	}
	return sum
}
