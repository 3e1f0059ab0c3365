package quota

import (
	"cmp"
	"context"
	"path"
	"slices"
	"time"

	"missingos/srv/dc/file"
)

const (
	maxWatchedQuotas = 64
	watchEvery       = 5 * time.Second
)

// A quotaWatch is what Filling has last read of a quota.
type quotaWatch struct {
	asked time.Time
	usage file.QuotaUsage
	name  string
}

// Filling reports the quotas that are at least so full, among those that this node has written to. It goes on
// reading their usage for as long as they are. name is a path that begins with /dc/data, or else the directory's inode.
// Calls must not overlap.
func (q *Accounts) Filling(ctx context.Context, percent int64, report func(name string, limit, used file.Amount)) {
	reaches := func(limit, used int64) bool { return limit > 0 && float64(used)*100/float64(limit) >= float64(percent) }
	fills := func(limit, used file.Amount) bool {
		return reaches(limit.Bytes, used.Bytes) || reaches(limit.Files, used.Files)
	}
	var likely []*account
	q.mu.Lock()
	for _, a := range q.byDir {
		if a.alerting || time.Since(a.used) < accountIdle && fills(a.usage.Limit, a.usage.Used().Plus(a.spent)) {
			likely = append(likely, a)
		}
	}
	q.mu.Unlock()
	slices.SortFunc(likely, func(a, b *account) int { return cmp.Compare(a.dir, b.dir) })
	for _, a := range likely[:min(len(likely), maxWatchedQuotas)] {
		a.watchAgain(q.node.AsDaemon(ctx))
		u := a.watch.usage
		filling := fills(u.Limit, u.Used())
		if filling {
			report(cmp.Or(a.watch.name, a.dir.String()), u.Limit, u.Used())
		}
		q.mu.Lock()
		a.alerting = filling && !q.node.Worker
		q.mu.Unlock()
	}
}

// watchAgain keeps the last figures if there is no answer. A worker may not ask, and takes those of its writers.
func (a *account) watchAgain(ctx context.Context) {
	w := &a.watch
	if a.of.node.Worker {
		a.of.mu.Lock()
		defer a.of.mu.Unlock()
		w.usage = a.usage
		return
	}
	if time.Since(w.asked) < watchEvery || ctx.Err() != nil {
		return
	}
	w.asked = time.Now()
	if u, err := a.of.quotaUsage(ctx, a.dir, a.dir, w.usage); err == nil {
		w.usage = u
	}
	if name := a.of.node.PathOf(ctx, a.dir); name != "" {
		w.name = path.Join("/dc", name)
	}
}
