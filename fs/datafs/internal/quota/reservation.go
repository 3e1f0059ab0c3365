package quota

import (
	"context"

	"missingos/srv/dc/file"
)

// A Reservation is room in some quotas for one call. It is released when the call's change is buffered or has failed.
type Reservation []reserved

type reserved struct {
	account *account
	amount  file.Amount
}

// Release ends it.
func (r Reservation) Release() {
	for _, part := range r {
		a := part.account
		a.of.mu.Lock()
		a.active = a.active.Minus(part.amount)
		a.of.mu.Unlock()
	}
}

// ReleaseCounted is Release for a call that may have added a tree. It gives the leaders a moment to count that.
func (r Reservation) ReleaseCounted(ctx context.Context) {
	if len(r) == 0 {
		return
	}
	defer r.Release()
	q := r[0].account.of
	defer q.refreshWriters(ctx)
	ctx, cancel := context.WithTimeout(ctx, settleWait)
	defer cancel()
	for _, part := range r {
		if part.amount.Files > 1 {
			_ = q.awaitCounted(ctx, part.account.dir) // the count goes on without the caller
		}
	}
}

// and joins r with the result of another reservation, or releases it if that has failed.
func (r Reservation) and(more Reservation, err error) (Reservation, error) {
	if err != nil {
		r.Release()
		return nil, err
	}
	return append(r, more...), nil
}

// refreshWriters lets the files that are open for writing on this node learn of new quotas before their next write.
func (q *Accounts) refreshWriters(ctx context.Context) {
	ctx, cancel := context.WithTimeout(q.node.AsDaemon(ctx), settleWait)
	defer cancel()
	q.core.RefreshWriters(ctx)
}
