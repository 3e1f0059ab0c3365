package datafs

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	quotaFreshFor = time.Second // how long a node goes by the usage that it has read
	// Before a node commits and reads the usage again, it adds at most these parts of the limit and of what is free.
	allowanceOfLimit, allowanceOfFree = 20, 4
	maxAllowanceBytes                 = 256 * dc.MiB
	maxAllowanceFiles                 = 4096

	quotaSettleWait = 3 * time.Second // how long a call waits for a count or a removal that is under way
	quotaPoll       = 10 * time.Millisecond
	accountIdle     = time.Minute // after so long, an account that is not in use may be dropped
)

// quotaAccounts is what a node knows of the quotas that it uses (docs/design/quotas.md#enforcement).
type quotaAccounts struct {
	seen atomic.Bool // some inode is in a quota

	mu      sync.Mutex // also of the accounts; it is taken last
	byDir   map[file.Ino]*quotaAccount
	tidied  time.Time
	trashed map[*inode]bool // open files that are limited by quotas which do not count them
}

// A quotaAccount is one node's view of a quota. Its usage plus spent is at least what that node has brought it to.
type quotaAccount struct {
	fs   *FS
	dir  file.Ino
	turn chan struct{} // holds a token while somebody reads the usage

	usage      file.QuotaUsage
	read, used time.Time
	spent      file.Amount // reserved, and not known to be included in usage
	active     file.Amount // the part of spent whose calls have not returned
	alerting   bool        // FillingQuotas reports it, so it is kept

	watch quotaWatch // belongs to FillingQuotas
}

func (q *quotaAccounts) note(a file.Attr) {
	if a.Quotas != "" {
		q.seen.Store(true)
	}
}

func (f *FS) account(dir file.Ino) *quotaAccount {
	q, now := &f.quotas, time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	if now.Sub(q.tidied) > accountIdle {
		maps.DeleteFunc(q.byDir, func(_ file.Ino, a *quotaAccount) bool {
			return now.Sub(a.used) > accountIdle && a.active == file.Amount{} && !a.alerting
		})
		q.tidied = now
	}
	if q.byDir == nil {
		q.byDir = map[file.Ino]*quotaAccount{}
	}
	if q.byDir[dir] == nil {
		q.byDir[dir] = &quotaAccount{fs: f, dir: dir, turn: make(chan struct{}, 1)}
	}
	q.byDir[dir].used = now
	return q.byDir[dir]
}

// A reservation is room in some quotas for one call. It is released when the call's change is buffered or has failed.
type reservation []reserved

type reserved struct {
	account *quotaAccount
	amount  file.Amount
}

func (r reservation) release() {
	for _, part := range r {
		a := part.account
		a.fs.quotas.mu.Lock()
		a.active = a.active.Minus(part.amount)
		a.fs.quotas.mu.Unlock()
	}
}

// reserve finds room for a change of the inode near in each of some quotas, or returns dc.OverQuota. It may publish
// files, so the caller has no inode's turn.
func (f *FS) reserve(ctx context.Context, near file.Ino, dirs []file.Ino, need file.Amount) (r reservation, _ error) {
	if need == (file.Amount{}) {
		return nil, nil
	}
	if err := f.checkQuotaDepth(ctx, near, dirs); err != nil {
		return nil, err
	}
	for _, dir := range dirs {
		a := f.account(dir)
		if !a.takeAllowed(need) {
			if err := a.takeSlowly(ctx, near, need); err != nil {
				r.release()
				return nil, err
			}
		}
		r = append(r, reserved{a, need})
	}
	return r, nil
}

// takeAllowed reserves need if the node may do so without asking.
func (a *quotaAccount) takeAllowed(need file.Amount) bool {
	a.fs.quotas.mu.Lock()
	defer a.fs.quotas.mu.Unlock()
	limit := a.usage.Limit
	free := limit.Minus(a.usage.Used())
	return time.Since(a.read) < quotaFreshFor && a.takeLocked(need, file.Amount{
		Bytes: min(limit.Bytes/allowanceOfLimit, free.Bytes/allowanceOfFree, maxAllowanceBytes),
		Files: min(limit.Files/allowanceOfLimit, free.Files/allowanceOfFree, maxAllowanceFiles),
	})
}

// takeFree reserves need if the quota has room for it. If not, it tells whether that may change in a moment, as it
// does when other calls use less than they have reserved.
func (a *quotaAccount) takeFree(need file.Amount) (unsettled bool, _ error) {
	a.fs.quotas.mu.Lock()
	defer a.fs.quotas.mu.Unlock()
	u := a.usage
	if a.takeLocked(need, u.Limit.Minus(u.Used())) {
		return false, nil
	}
	return u.Counting || u.Removing || fits(need, u.Limit.Minus(u.Used()), u.Limit),
		dc.Errorf(dc.OverQuota, "", "", "%w", quotaError{a.dir, u.Limit, u.Used(), need})
}

func (a *quotaAccount) takeLocked(need, room file.Amount) bool {
	if !fits(need, room.Minus(a.spent), a.usage.Limit) {
		return false
	}
	a.spent, a.active = a.spent.Plus(need), a.active.Plus(need)
	return true
}

func fits(need, room, limit file.Amount) bool {
	return (limit.Bytes == 0 || need.Bytes <= room.Bytes) && (limit.Files == 0 || need.Files <= room.Files)
}

// takeSlowly refuses only after this node's changes are committed and the usage has been read again. A signal does not
// end it, since programs do not expect EINTR from a write to a file.
func (a *quotaAccount) takeSlowly(caller context.Context, near file.Ino, need file.Amount) error {
	who, _ := dc.PrincipalOf(caller)
	ctx := a.fs.node.AsDaemon(dc.WithPrincipal(context.Background(), who))
	ctx, cancel := context.WithTimeout(ctx, a.fs.req.Timeout())
	defer cancel()
	for began := time.Now(); ; time.Sleep(quotaPoll) {
		unsettled, err := a.takeInTurn(ctx, near, need)
		if !unsettled || time.Since(began) > quotaSettleWait || caller.Err() != nil {
			return err
		}
	}
}

// takeInTurn is one attempt of takeSlowly. Its results are those of takeFree.
func (a *quotaAccount) takeInTurn(ctx context.Context, near file.Ino, need file.Amount) (unsettled bool, _ error) {
	select {
	case a.turn <- struct{}{}:
		defer func() { <-a.turn }()
	case <-ctx.Done():
		return false, dc.Errorf(dc.Unavailable, "quota", a.dir.String(), "waited for the usage: %w", ctx.Err())
	}
	if time.Since(a.read) >= quotaFreshFor {
		if err := a.refresh(ctx, near, file.Amount{}); err != nil {
			return false, err
		}
	}
	if a.takeAllowed(need) {
		return false, nil
	}
	if err := a.commit(ctx, near); err != nil {
		return false, err
	}
	return a.takeFree(need)
}

// commit commits what this node has buffered in the quota, and reads the usage. The caller has the turn.
func (a *quotaAccount) commit(ctx context.Context, near file.Ino) error {
	a.fs.quotas.mu.Lock()
	done := a.spent.Minus(a.active)
	a.fs.quotas.mu.Unlock()
	err := a.fs.flushWhere(ctx, func(n *inode) bool { return n.dirtySince(0) && n.limitedBy(a.dir) })
	if err != nil && dc.KindOf(err) != dc.Stale { // that is for the file's own writers to hear
		return err
	}
	if err := a.fs.node.CommitDeferred(ctx); err != nil {
		return err
	}
	return a.refresh(ctx, near, done)
}

// refresh reads the usage, which by now includes so much of what was spent. The caller has the turn.
func (a *quotaAccount) refresh(ctx context.Context, near file.Ino, included file.Amount) error {
	asked := time.Now()
	u, err := a.fs.quotaUsage(ctx, a.dir, near, a.usage)
	if err != nil {
		return err
	}
	u.Sum.Bytes += a.fs.quotas.trashedBytes(a.dir)
	a.fs.quotas.mu.Lock()
	defer a.fs.quotas.mu.Unlock()
	a.usage, a.read, a.spent = u, asked, a.spent.Minus(included)
	return nil
}

func (f *FS) quotaUsage(ctx context.Context, dir, near file.Ino, last file.QuotaUsage) (file.QuotaUsage, error) {
	if service := f.node.QuotaReader; service != nil {
		return service.QuotaUsage(ctx, dir, near, last)
	}
	return last, dc.Errorf(dc.Unsupported, "quota", "", "the service has no quotas")
}

// A quotaError is the cause of a dc.OverQuota.
type quotaError struct {
	dir               file.Ino
	limit, used, need file.Amount
}

func (e quotaError) Error() string {
	what := fmt.Sprintf("%s, with %d bytes used and %d more needed",
		synth.SizeText(e.limit.Bytes), e.used.Bytes, e.need.Bytes)
	if !fits(file.Amount{Files: e.need.Files}, e.limit.Minus(e.used), e.limit) {
		what = fmt.Sprintf("%d files, with %d used and %d more needed", e.limit.Files, e.used.Files, e.need.Files)
	}
	return fmt.Sprintf("the directory with %s has a quota of %s; delete files, or raise the quota in its .dc/ctl",
		e.dir, what)
}
