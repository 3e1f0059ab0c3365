package quota

import (
	"context"
	"maps"
	"slices"

	"missingos/fs/datafs/internal/trash"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// The trash counts towards no quota. What this node adds to a file there counts here, for as long as the file is open
// (docs/design/quotas.md#files-in-the-trash).

// fileLimits is what limits the growth of an open file.
type fileLimits struct {
	parent  file.Ino    // with counted, the attributes that the rest was worked out for
	counted file.Quotas // whose stored counts include the file
	limits  file.Quotas // those, and in the trash the quotas that it came from
	base    int64       // its bytes before it went there
}

// limits returns the quotas that limit the growth of the file, whose attributes are a.
func (n *File) limits(ctx context.Context, a file.Attr) file.Quotas {
	q := n.current()
	if q.parent != a.Parent || q.counted != a.Quotas {
		q.parent, q.counted, q.limits = a.Parent, a.Quotas, n.accounts.limitsOf(ctx, a, q.limits)
		n.accounts.setTrashed(n, q.limits != q.counted)
	}
	if q.limits == q.counted {
		q.base = a.Allocated
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.state = q
	return q.limits
}

// limitsOf adds to a file's quotas, if it lies in a trash, those that it had before and those of the trash's tree.
func (q *Accounts) limitsOf(ctx context.Context, a file.Attr, before file.Quotas) file.Quotas {
	left := a.Quotas.With(before) != a.Quotas
	if !left && (a.Quotas != "" || !q.trash.Seen() || !q.seen.Load()) {
		return a.Quotas
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), trash.AboveTimeout)
	defer cancel()
	around := q.trash.Around(ctx, a)
	if !around.IsTrash {
		return a.Quotas
	}
	top, _ := q.node.StatAbove(ctx, around.Parent) // without an answer, the earlier quotas have to do
	return a.Quotas.With(before).With(top.Quotas)
}

func (q *Accounts) setTrashed(n *File, trashed bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !trashed {
		delete(q.trashed, n)
		return
	}
	if q.trashed == nil {
		q.trashed = map[*File]bool{}
	}
	q.trashed[n] = true
}

// trashedBytes is how much has been committed to the open files that have left a quota for the trash.
func (q *Accounts) trashedBytes(dir file.Ino) (sum int64) {
	q.mu.Lock()
	files := slices.Collect(maps.Keys(q.trashed))
	q.mu.Unlock()
	for _, n := range files {
		state := n.current() // first, since it follows the attributes
		a := n.inode.Attr()
		if state.limits.Has(dir) && !a.Quotas.Has(dir) {
			sum += max(a.Allocated-state.base, 0)
		}
	}
	return sum
}

// LimitedBy tells whether a quota counts what is written to the file.
func (n *File) LimitedBy(dir file.Ino) bool {
	// A quota that has just left the attributes is in the state by now.
	return n.inode.Attr().Quotas.Has(dir) || n.current().limits.Has(dir)
}

func (n *File) current() fileLimits {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state
}

// Save tells the next daemon of a file in the trash: the quotas that limit it, and its bytes before it went there.
func (n *File) Save() (limits []uint64, base int64) {
	state := n.current()
	if state.limits == state.counted {
		return nil, 0
	}
	return dc.ConvertIDs[uint64](state.limits.Dirs()), state.base
}

// Resume takes what Save has returned.
func (n *File) Resume(limits []uint64, base int64) {
	if len(limits) == 0 {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.state = fileLimits{limits: file.NewQuotas(limits), base: base}
}
