package quota

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"missingos/fs/datafs/internal/service"
	"missingos/fs/datafs/internal/trash"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	freshFor = time.Second // how long a node goes by the usage that it has read
	// Before a node commits and reads the usage again, it adds at most these parts of the limit and of what is free.
	allowanceOfLimit, allowanceOfFree = 20, 4
	maxAllowanceBytes                 = 256 * dc.MiB
	maxAllowanceFiles                 = 4096

	settleWait  = 3 * time.Second // how long a call waits for a count or a removal that is under way
	poll        = 10 * time.Millisecond
	accountIdle = time.Minute // after so long, an account that is not in use may be dropped
)

// Core is what the accounts need of a node's open files.
type Core interface {
	// FlushIn publishes the files that the quota of dir limits.
	FlushIn(ctx context.Context, dir file.Ino) error
	// Publish publishes the file of a if it has buffered writes, and returns its attributes as this node knows them.
	Publish(ctx context.Context, a file.Attr) (file.Attr, error)
	// PublishAll publishes all files.
	PublishAll(ctx context.Context) error
	// RefreshWriters reads the attributes of the files that are open for writing again.
	RefreshWriters(ctx context.Context)
	// Timeout is how long an operation may take now.
	Timeout() time.Duration
}

// Accounts is what a node knows of the quotas that it uses.
type Accounts struct {
	node  *service.Node
	trash *trash.Trashes
	core  Core
	seen  atomic.Bool // some inode is in a quota

	mu      sync.Mutex // also of each account
	byDir   map[file.Ino]*account
	tidied  time.Time
	trashed map[*File]bool // open files that are limited by quotas which do not count them
}

// New makes Accounts that have seen no quota yet.
func New(node *service.Node, trashes *trash.Trashes, core Core) *Accounts {
	return &Accounts{node: node, trash: trashes, core: core}
}

// An account is one node's view of a quota. Its usage plus spent is at least what that node has brought it to.
type account struct {
	of   *Accounts
	dir  file.Ino
	turn chan struct{} // holds a token while somebody reads the usage

	usage      file.QuotaUsage
	read, used time.Time
	spent      file.Amount // reserved, and not known to be included in usage
	active     file.Amount // the part of spent whose calls have not returned
	alerting   bool        // Filling reports it, so it is kept

	watch quotaWatch // belongs to Filling
}

// Note takes in attributes that were heard.
func (q *Accounts) Note(a file.Attr) {
	if a.Quotas != "" {
		q.seen.Store(true)
	}
}

func (q *Accounts) accountOf(dir file.Ino) *account {
	now := time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	if now.Sub(q.tidied) > accountIdle {
		maps.DeleteFunc(q.byDir, func(_ file.Ino, a *account) bool {
			return now.Sub(a.used) > accountIdle && a.active == file.Amount{} && !a.alerting
		})
		q.tidied = now
	}
	if q.byDir == nil {
		q.byDir = map[file.Ino]*account{}
	}
	if q.byDir[dir] == nil {
		q.byDir[dir] = &account{of: q, dir: dir, turn: make(chan struct{}, 1)}
	}
	q.byDir[dir].used = now
	return q.byDir[dir]
}

// reserve finds room for a change of the inode near in each of some quotas, or returns dc.OverQuota. It may publish
// files, so the caller has no inode's turn.
func (q *Accounts) reserve(
	ctx context.Context, near file.Ino, dirs []file.Ino, need file.Amount,
) (r Reservation, _ error) {
	if need == (file.Amount{}) {
		return nil, nil
	}
	if err := q.checkQuotaDepth(ctx, near, dirs); err != nil {
		return nil, err
	}
	for _, dir := range dirs {
		a := q.accountOf(dir)
		if !a.takeAllowed(need) {
			if err := a.takeSlowly(ctx, near, need); err != nil {
				r.Release()
				return nil, err
			}
		}
		r = append(r, reserved{a, need})
	}
	return r, nil
}

// takeAllowed reserves need if the node may do so without asking.
func (a *account) takeAllowed(need file.Amount) bool {
	a.of.mu.Lock()
	defer a.of.mu.Unlock()
	limit := a.usage.Limit
	free := limit.Minus(a.usage.Used())
	return time.Since(a.read) < freshFor && a.takeLocked(need, file.Amount{
		Bytes: min(limit.Bytes/allowanceOfLimit, free.Bytes/allowanceOfFree, maxAllowanceBytes),
		Files: min(limit.Files/allowanceOfLimit, free.Files/allowanceOfFree, maxAllowanceFiles),
	})
}

// takeFree reserves need if the quota has room for it. If not, it tells whether that may change in a moment, as it
// does when other calls use less than they have reserved.
func (a *account) takeFree(need file.Amount) (unsettled bool, _ error) {
	a.of.mu.Lock()
	defer a.of.mu.Unlock()
	u := a.usage
	if a.takeLocked(need, u.Limit.Minus(u.Used())) {
		return false, nil
	}
	return u.Counting || u.Removing || fits(need, u.Limit.Minus(u.Used()), u.Limit),
		dc.Errorf(dc.OverQuota, "", "", "%w", quotaError{a.dir, u.Limit, u.Used(), need})
}

func (a *account) takeLocked(need, room file.Amount) bool {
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
func (a *account) takeSlowly(caller context.Context, near file.Ino, need file.Amount) error {
	who, _ := dc.PrincipalOf(caller)
	ctx := a.of.node.AsDaemon(dc.WithPrincipal(context.Background(), who))
	ctx, cancel := context.WithTimeout(ctx, a.of.core.Timeout())
	defer cancel()
	for began := time.Now(); ; time.Sleep(poll) {
		unsettled, err := a.takeInTurn(ctx, near, need)
		if !unsettled || time.Since(began) > settleWait || caller.Err() != nil {
			return err
		}
	}
}

// takeInTurn is one attempt of takeSlowly. Its results are those of takeFree. One caller at a time does this:
//
//  1. Read the usage again if it is old, and try the node's allowance.
//  2. Otherwise commit what the node has buffered, read the usage again, and take from all that is free.
func (a *account) takeInTurn(ctx context.Context, near file.Ino, need file.Amount) (unsettled bool, _ error) {
	select {
	case a.turn <- struct{}{}:
		defer func() { <-a.turn }()
	case <-ctx.Done():
		return false, dc.Errorf(dc.Unavailable, "quota", a.dir.String(), "waited for the usage: %w", ctx.Err())
	}
	if time.Since(a.read) >= freshFor {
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
func (a *account) commit(ctx context.Context, near file.Ino) error {
	a.of.mu.Lock()
	done := a.spent.Minus(a.active)
	a.of.mu.Unlock()
	err := a.of.core.FlushIn(ctx, a.dir)
	if err != nil && dc.KindOf(err) != dc.Stale { // that is for the file's own writers to hear
		return err
	}
	if err := a.of.node.CommitDeferred(ctx); err != nil {
		return err
	}
	return a.refresh(ctx, near, done)
}

// refresh reads the usage, which by now includes so much of what was spent. The caller has the turn.
func (a *account) refresh(ctx context.Context, near file.Ino, included file.Amount) error {
	asked := time.Now()
	u, err := a.of.quotaUsage(ctx, a.dir, near, a.usage)
	if err != nil {
		return err
	}
	u.Sum.Bytes += a.of.trashedBytes(a.dir)
	a.of.mu.Lock()
	defer a.of.mu.Unlock()
	a.usage, a.read, a.spent = u, asked, a.spent.Minus(included)
	return nil
}

func (q *Accounts) quotaUsage(ctx context.Context, dir, near file.Ino, last file.QuotaUsage) (file.QuotaUsage, error) {
	if reader := q.node.QuotaReader; reader != nil {
		return reader.QuotaUsage(ctx, dir, near, last)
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
