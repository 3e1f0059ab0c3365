package kv

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/unattended"
	"missingos/srv/internal/gate"
	"missingos/srv/replica"
	"missingos/srv/sharedquota"
	"missingos/srv/shortlease"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

const (
	retryAfter = 2 * time.Second      // a chore that failed
	sweepPause = 5 * time.Millisecond // between commands that remove records: room for what users wait for
	// lendPatience is how long an intent is left to the request that made it.
	lendPatience = 2 * time.Second

	foldAfter  = time.Second // so that one pass over the tables serves many drops
	foldTables = 1024        // in one command
)

// A term is this node's time as leader of one group. It reads nothing while there is nothing to do.
type term struct {
	*Service
	r     replica.Replica
	ended <-chan struct{}
	gate  *gate.Gate

	dirs        *shortlease.Dirs // of the tables whose home this is
	shortLeases shortlease.Table

	queue, holds     *rowQueue
	outbox           *outbox
	orphans, forgets *chore // of transactions over several groups: table 0

	sweeps, purges, tells, plans *chore // by table
	expiries, intents            *chore // of the whole group: table 0
	prunes                       *chore // the same
	folds                        *chore // the same
	leases                       rowLeases
	reports                      *chore // of tables in the trash
	removals                     *chore // of removed rows that a table with a trash keeps
	indexing                     *chore // builds and removes indexes
	texts                        *chore // updates text indexes
	quotas                       sharedquota.Meter
	verifies                     *chore // of unique indexes
	reserved                     reservations
	writers                      writers
	mover                        mover
	traffic                      traffic
	nextExpiry                   nextExpiry
	expirer                      expirer               // the chore of expiries alone uses it
	stuck                        map[stuckRange]uint64 // see splitLarge; the chore of plans alone uses it
}

// A chore is work that comes due for tables. Each has a goroutine, so that one which waits for another group holds up no other.
type chore struct {
	what string
	do   func(ctx context.Context, table uint64) (againMs int64, err error) // by the log's clock; 0: it is done
	wake chan struct{}                                                      // holds one token when there is news

	mu  sync.Mutex
	due map[uint64]int64
}

func newChore(what string, do func(context.Context, uint64) (int64, error)) *chore {
	return &chore{what: what, do: do, wake: make(chan struct{}, 1), due: map[uint64]int64{}}
}

// add has the chore done for a table at a time of the log's clock, or earlier if that was asked for; 0 is now.
func (c *chore) add(table uint64, atMs int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if was, ok := c.due[table]; ok && was <= atMs {
		return
	}
	c.due[table] = atMs
	chans.Wake(c.wake)
}

// take gives the tables that are due, and how long it is until the next.
func (c *chore) take(nowMs int64) (tables []uint64, wait time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	waitMs := time.Hour.Milliseconds()
	for table, at := range c.due {
		if at > nowMs {
			waitMs = min(waitMs, at-nowMs)
			continue
		}
		tables = append(tables, table)
		delete(c.due, table)
	}
	return tables, time.Duration(waitMs) * time.Millisecond
}

// reportWork records the outcome of background work. id is a table, another group, or 0 for the whole group.
func (t *term) reportWork(ctx context.Context, id uint64, what string, err error) {
	unattended.Tables.ReportOn(ctx, t.cfg.Log, unattended.Subject{Group: t.r.Group(), ID: id}, what, err)
}

func (t *term) run(ctx context.Context, c *chore) {
	what := fmt.Sprintf("run the task %q of its tables", c.what)
	for ctx.Err() == nil {
		tables, wait := c.take(t.r.Clock())
		for _, table := range tables {
			again, err := c.do(ctx, table)
			t.reportWork(ctx, table, what, err)
			if err != nil && ctx.Err() == nil {
				t.cfg.Log.Warn("a background task of tables failed and will be retried",
					"chore", c.what, "group", t.r.Group().String(), "table", table, "err", err)
				again = t.in(retryAfter)
			}
			if again != 0 {
				c.add(table, again)
			}
		}
		if len(tables) == 0 {
			timer := time.NewTimer(wait)
			select {
			case <-c.wake:
			case <-timer.C:
			case <-ctx.Done():
			}
			timer.Stop()
		}
	}
}

// in is the log's clock after a while.
func (t *term) in(d time.Duration) int64 { return t.r.Clock() + d.Milliseconds() }

// lead does the chores of a group while this node leads it.
func (s *Service) lead(ctx context.Context, r replica.Replica) {
	t := &term{
		Service: s, r: r, ended: ctx.Done(), stuck: map[stuckRange]uint64{},
		mover:   mover{asked: make(chan *move, 1), left: make(chan struct{}, 1), failed: map[uint64]failure{}},
		traffic: traffic{tables: map[uint64]*tableTraffic{}},
	}
	t.sweeps, t.purges, t.tells = newChore("sweep", t.sweep), newChore("purge", t.purge), newChore("tell members", t.tellMembers)
	t.plans, t.expiries, t.intents = newChore("split, merge and move", t.plan), newChore("expire", t.expire), newChore("finish renames", t.settleOld)
	t.queue, t.holds, t.outbox = newRowQueue(), newRowQueue(), newOutbox()
	t.orphans = newChore("finish transactions", t.resolveOld)
	t.forgets = newChore("forget transactions", t.forgetFinished)
	t.dirs = shortlease.NewDirs(r, ctx.Done(), nil)
	census := newChore("look for work", t.census)
	t.prunes = newChore("forget holders of leases", t.pruneHolders)
	t.reports = newChore("report a table in the trash", t.report)
	t.removals = newChore("put back or forget removed rows", t.stepRemoved)
	t.indexing = newChore("build and remove indexes", t.stepIndexes)
	t.texts = newChore("update text indexes", t.indexText)
	t.verifies = newChore("verify a unique index", t.verifyUnique)
	t.folds = newChore("forget dropped tables", t.fold)
	t.beginLeases(ctx)
	cfg := gate.Config{
		Replica: r, Ended: t.ended, Replacements: &s.replacements, Dirs: t.dirs, Values: &t.shortLeases,
		Barrier: t.barrier,
	}
	if s.cfg.Leases {
		cfg.Revocable = t.leases.Table
	}
	t.gate = gate.New(cfg)
	defer s.leaders.Begin(r.Group(), t)()
	for _, c := range []*chore{census, t.orphans, t.expiries, t.intents, t.prunes} { // whatever an earlier leader left
		c.add(0, 0)
	}
	var all sync.WaitGroup
	chores := []*chore{census, t.sweeps, t.purges, t.tells, t.plans, t.expiries, t.intents, t.prunes, t.reports}
	for _, c := range append(chores, t.orphans, t.forgets, t.verifies, t.indexing, t.texts, t.removals, t.folds) {
		all.Go(func() { t.run(ctx, c) })
	}
	all.Go(func() { t.gate.Run(ctx) })
	all.Go(func() { t.runOutbox(ctx) })
	t.runMoves(ctx)
	all.Wait()
}

// applied tells watchers and the leader's term what there is to do.
func (s *Service) applied(g dc.GroupID, _ dc.Index, events []any) {
	t := s.leaders.Of(g)
	if t == nil {
		s.replacements.Handovers.Followed(g)
	}
	if len(events) == 0 {
		return
	}
	s.wakeWatchers(events)
	if t == nil {
		return
	}
	for _, ev := range events {
		switch ev := ev.(type) {
		case kv.Dropped:
			t.sweeps.add(ev.Table, 0)
		case kv.Trashed:
			t.reports.add(ev.Table, 0)
		case kv.RemovedDue:
			t.removals.add(ev.Table, ev.AtMs)
		case kv.Indexing:
			t.indexing.add(ev.Table, 0)
			t.verifies.add(ev.Table, 0)
			t.texts.add(ev.Table, 0)
		case kv.TextQueued:
			t.texts.add(ev.Table, ev.AtMs+indexDelay.Milliseconds())
		case kv.Abandoned:
			t.purges.add(ev.Table, 0)
		case kv.Untold:
			t.tells.add(ev.Table, 0)
		case kv.Resized:
			t.plans.add(ev.Table, ev.AtMs+planEvery.Milliseconds())
		case kv.Expiring:
			t.nextExpiry.lower(ev.AtMs)
			t.expiries.add(0, ev.AtMs)
		case kv.Lent:
			t.intents.add(0, ev.AtMs+lendPatience.Milliseconds())
		case kv.IntentsChanged:
			t.queue.locksChanged(ev.Open)
			t.orphans.add(0, ev.AtMs+resolveAfter.Milliseconds())
		case kv.Decided:
			t.outbox.add(ev.Outcome)
		case kv.Leaving:
			chans.Wake(t.mover.left)
		case kv.Touched:
			t.mover.touched(ev)
		}
	}
}

// census finds the tables for which an earlier leader may have left work.
func (t *term) census(context.Context, uint64) (int64, error) {
	return 0, t.r.Local(func(rd storage.Reader) error {
		t.outbox.inherit(rd)
		for id, table := range kv.Tables(rd, 0) {
			if table.Told < table.Edition && table.Home == 0 {
				t.tells.add(id, 0)
			}
			if len(table.Indexes) > 0 {
				t.texts.add(id, 0)
			}
			if kv.HasUnique(table) {
				t.verifies.add(id, 0)
			}
			if slices.ContainsFunc(table.Indexes, kv.Building) || kv.NeedsIndexStep(table) {
				t.indexing.add(id, 0)
			}
			if table.RemovedStepMs != 0 {
				t.removals.add(id, table.RemovedStepMs)
			}
			switch {
			case table.Dropped && !table.Swept:
				t.sweeps.add(id, 0)
			case table.Dropped:
				t.folds.add(0, t.in(foldAfter))
			case table.Safeguards.InTrash():
				t.reports.add(id, 0)
			case table.Edition > 0:
				t.purges.add(id, 0)
				fallthrough
			case table.Auto && (table.Ranges > 1 || table.Bytes > kv.Settings(table).GetRangeBytes()):
				t.plans.add(id, t.in(2*loadWindow)) // by then it is known which ranges are busy
			}
		}
		return nil
	})
}

// local runs fn on a table as this replica has it; not at all if that was dropped.
func (t *term) local(table uint64, fn func(kv.Rows, *kv.Table)) error {
	return t.r.Local(func(rd storage.Reader) error {
		if open, err := kv.Open(rd, "", table); err == nil {
			fn(kv.Unpacked(rd), open)
		}
		return nil
	})
}

// sweep removes some rows of a dropped table. The home has meta forget it in the end; until the members know, it must be found as unswept.
func (t *term) sweep(ctx context.Context, table uint64) (int64, error) {
	if err := t.tell(ctx, t.r, table, 0); err != nil {
		return 0, err
	}
	record, err := localRecord(t.r, table) // it may be folded as soon as it is swept
	if err != nil {
		return 0, err
	}
	res, err := t.do(ctx, &command.KVSweep{Table: table})
	if err != nil || res.More {
		return t.in(sweepPause), err
	}
	t.folds.add(0, t.in(foldAfter))
	if record.Home != 0 || t.cfg.Descriptors == nil {
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	return 0, t.cfg.Descriptors.ForgetTable(ctx, table)
}

// fold removes some of the records that dropped tables have left.
func (t *term) fold(ctx context.Context, _ uint64) (int64, error) {
	if t.cfg.Formats.Check(dc.Format016) != nil { // the next drop, or the next leader, takes them along
		return 0, nil
	}
	c := &command.KVFold{}
	err := t.r.Local(func(rd storage.Reader) error {
		for id, table := range kv.Tables(rd, 0) {
			if len(c.Tables) == foldTables {
				break
			}
			if kv.Foldable(table) {
				c.Tables = append(c.Tables, id)
			}
		}
		return nil
	})
	if err != nil || len(c.Tables) == 0 {
		return 0, err
	}
	_, err = t.do(ctx, c)
	return t.in(sweepPause), err
}

// purge removes some records of a range that has left.
func (t *term) purge(ctx context.Context, table uint64) (int64, error) {
	t.paceBulk(ctx, table)
	c, left := &command.KVPurge{Table: table}, false
	if err := t.local(table, func(_ kv.Rows, open *kv.Table) { c.Start, left = open.Left() }); err != nil || !left {
		return 0, err
	}
	_, err := t.do(ctx, c)
	return t.in(sweepPause), err
}

func (t *term) tellMembers(ctx context.Context, table uint64) (int64, error) {
	return 0, t.tell(ctx, t.r, table, 0)
}

// settleOld finishes the renames between groups whose requests have had their time. A target that does not answer holds up only those to itself.
func (t *term) settleOld(ctx context.Context, _ uint64) (next int64, err error) {
	old := map[uint64][]*command.KVLend{} // by target
	err = t.r.Local(func(rd storage.Reader) error {
		for intent := range kv.Intents(rd) {
			if next = intent.MadeMs + lendPatience.Milliseconds(); next > t.r.Clock() {
				break
			}
			old[intent.Target] = append(old[intent.Target], intent)
		}
		return nil
	})
	var all errgroup.Group
	for _, intents := range old {
		all.Go(func() error {
			for _, intent := range intents {
				if _, err := t.deliver(ctx, t.r, intent); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return next, cmp.Or(err, all.Wait())
}
