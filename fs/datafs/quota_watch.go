package datafs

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
	quotaWatchEvery  = 5 * time.Second
)

// A quotaWatch is what FillingQuotas has last read of a quota.
type quotaWatch struct {
	asked time.Time
	usage file.QuotaUsage
	name  string
}

// FillingQuotas reports the quotas that are at least so full, among those that this node has written to. It goes on
// reading their usage for as long as they are. name is a path that begins with /dc/data, or else the directory's inode.
// Calls must not overlap.
func (f *FS) FillingQuotas(ctx context.Context, percent int64, report func(name string, limit, used file.Amount)) {
	reaches := func(limit, used int64) bool { return limit > 0 && float64(used)*100/float64(limit) >= float64(percent) }
	fills := func(limit, used file.Amount) bool {
		return reaches(limit.Bytes, used.Bytes) || reaches(limit.Files, used.Files)
	}
	var likely []*quotaAccount
	f.quotas.mu.Lock()
	for _, a := range f.quotas.byDir {
		if a.alerting || time.Since(a.used) < accountIdle && fills(a.usage.Limit, a.usage.Used().Plus(a.spent)) {
			likely = append(likely, a)
		}
	}
	f.quotas.mu.Unlock()
	slices.SortFunc(likely, func(a, b *quotaAccount) int { return cmp.Compare(a.dir, b.dir) })
	for _, a := range likely[:min(len(likely), maxWatchedQuotas)] {
		a.watchAgain(f.node.AsDaemon(ctx))
		u := a.watch.usage
		filling := fills(u.Limit, u.Used())
		if filling {
			report(cmp.Or(a.watch.name, a.dir.String()), u.Limit, u.Used())
		}
		f.quotas.mu.Lock()
		a.alerting = filling && !f.cfg.Worker
		f.quotas.mu.Unlock()
	}
}

// watchAgain keeps the last figures if there is no answer. A worker may not ask, and takes those of its writers.
func (a *quotaAccount) watchAgain(ctx context.Context) {
	w := &a.watch
	if a.fs.cfg.Worker {
		a.fs.quotas.mu.Lock()
		defer a.fs.quotas.mu.Unlock()
		w.usage = a.usage
		return
	}
	if time.Since(w.asked) < quotaWatchEvery || ctx.Err() != nil {
		return
	}
	w.asked = time.Now()
	if u, err := a.fs.quotaUsage(ctx, a.dir, a.dir, w.usage); err == nil {
		w.usage = u
	}
	if ctl := a.fs.ctlPath(ctx, a.dir); ctl != "" {
		w.name = path.Join("/dc", ctl, "../..")
	}
}
