package job

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/scheduler/broker"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dc/work"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
	"missingos/storage/machine/job/legacy"
)

// A term is what this node knows while it leads.
type term struct {
	cfg             *Config
	replica         replica.Replica
	number          uint64
	serving         atomic.Bool
	over            <-chan struct{}
	abandon         context.CancelCauseFunc
	changed, litter chan struct{} // hold a token when there may be something to plan, to purge
	reports         chan report
	claiming        chan struct{} // holds a token from the check of a spec's routes until it is proposed
	recording       chan struct{} // holds a token while the alerts of backups are compared and recorded
	newScratch      chan struct{} // holds a token when scratches has grown
	newDropped      chan struct{} // holds a token when dropped has grown

	inbox struct {
		mu      sync.Mutex
		changes []*work.Change // that the cell has not taken in
	}

	mu       sync.Mutex // taken by lock
	broker   *broker.Broker
	leases   map[uint64]*lease
	late     []*lateInput
	jobNews  news
	nodeNews news
	catalog  *Catalog

	scratches map[uint64]scratch // by job

	changedJobs  map[uint64]string // with their names, until the expiry takes them in
	keptServices atomic.Pointer[serviceCounts]
	purgeGuard   purgeGuard

	volumeWaits    map[uint64]volumeWait // by fencing token
	missingSources atomic.Pointer[[]*command.JobsSource]
	sightings      map[uint64]*jobSightings // by job
	dropped        map[sighting]bool        // by an update or a rollback, and not released yet

	judgedBy   *policy.Rules
	unreserves bool                // the gate of 0.15 was open when the jobs were last judged
	unjudged   map[uint64]struct{} // the jobs that have changed since they were judged by those rules
}

func newTerm(cfg *Config, r replica.Replica) *term {
	t := &term{
		cfg: cfg, replica: r, changed: make(chan struct{}, 1), litter: make(chan struct{}, 1), reports: make(chan report),
		broker: broker.New(), leases: map[uint64]*lease{}, jobNews: news{}, nodeNews: news{},
		claiming: make(chan struct{}, 1), recording: make(chan struct{}, 1),
		newScratch: make(chan struct{}, 1), scratches: map[uint64]scratch{}, unjudged: map[uint64]struct{}{},
		volumeWaits: map[uint64]volumeWait{}, changedJobs: map[uint64]string{},
		newDropped: make(chan struct{}, 1), sightings: map[uint64]*jobSightings{}, dropped: map[sighting]bool{},
	}
	t.catalog = newCatalog(t)
	return t
}

// run leads until ctx ends or the term cannot go on.
func (t *term) run(ctx context.Context) error {
	// A full disk refuses new jobs, but those that there are must go on and end.
	ctx, t.abandon = context.WithCancelCause(replica.Freeing(ctx))
	defer t.abandon(nil)
	t.over = ctx.Done()
	if err := t.begin(ctx); err != nil {
		replica.StartFailed(t.replica, err)
		return err
	}
	t.serving.Store(true)
	var wg sync.WaitGroup
	for _, loop := range []func(context.Context){t.plan, t.foldReports, t.endLeases, t.renewSilent, t.purge} {
		wg.Go(func() { loop(ctx) })
	}
	wg.Go(func() { t.leadRegistry(ctx) })
	wg.Go(func() { t.removeScratches(ctx) })
	wg.Go(func() { t.leadBreakpoints(ctx) })
	wg.Go(func() { t.followRules(ctx) })
	wg.Go(func() { t.sweepVolumes(ctx) })
	wg.Go(func() { t.watchSources(ctx) })
	wg.Go(func() { t.watchNesting(ctx) })
	wg.Go(func() { t.watchBackups(ctx) })
	wg.Wait()
	return context.Cause(ctx)
}

func (t *term) begin(ctx context.Context) error {
	res, err := t.insist(ctx, &command.JobsCommand{Op: &command.JobsCommand_Begin{Begin: true}})
	if err != nil {
		return err
	}
	t.number = res.Number
	if err := t.upgrade(ctx); err != nil {
		return err
	}
	err = t.replica.Local(func(rd storage.Reader) error {
		for change := range job.Live(rd) {
			for _, n := range change.Nodes {
				n.Former = !n.Live && t.cfg.Former(dc.NodeID(n.Id))
			}
			t.broker.Update(change)
			t.catalog.noteLocked(change.Jobs)
			for _, j := range change.Jobs {
				t.noteScratchLocked(j)
			}
			t.noteBreakpoints(change.Jobs)
		}
		return nil
	})
	for _, n := range t.broker.Cell.Nodes() {
		t.noteLocked(n.Node)
	}
	return err
}

// upgrade takes over the jobs of version 0.5.
func (t *term) upgrade(ctx context.Context) error {
	for {
		var old *command.JobRecord
		if err := t.replica.Local(func(rd storage.Reader) error { old = legacy.First(rd); return nil }); err != nil || old == nil {
			return err
		}
		c := &command.JobsSubmit{Name: old.Name, Version: &work.Version{Spec: old.Spec}, Shape: &work.Shape{}}
		if spec, err := jobspec.ParseKept(old.Spec, false); err == nil { // else its why says what is wrong
			c.Shape = spec.Shape()
		}
		if _, err := t.insist(ctx, &command.JobsCommand{Op: &command.JobsCommand_Upgrade{Upgrade: c}}); err != nil {
			return err
		}
	}
}

// do replicates one command and decodes its result.
func (t *term) do(ctx context.Context, id dc.RequestID, c *command.JobsCommand) (*command.JobsResult, error) {
	c.Version = job.Version
	c.KeepVersions = t.keepsVersions(c)
	body, err := proto.Marshal(c)
	if err != nil {
		return nil, dc.Errorf(dc.Invalid, "job", "", "%w", err)
	}
	if body, err = t.replica.Propose(ctx, id, body); err != nil {
		return nil, err
	}
	res := &command.JobsResult{}
	return res, proto.Unmarshal(body, res)
}

// insist replicates a command of the term's own, until its outcome is known. An error is the end of the term.
func (t *term) insist(ctx context.Context, c *command.JobsCommand) (*command.JobsResult, error) {
	c.Term = t.number
	for id := t.replica.NewID(); ; retry.Sleep(ctx, retryPause) {
		once, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		res, err := t.do(once, id, c)
		cancel()
		if err == nil {
			return res, nil
		}
		if kind := dc.KindOf(err); ctx.Err() != nil || kind != dc.Unavailable && kind != dc.NotLeader && kind != dc.NoSpace {
			t.abandon(err)
			return nil, err
		}
		if !t.serving.Load() {
			replica.StartFailed(t.replica, err)
		}
	}
}

// post runs on the apply path.
func (t *term) post(c *work.Change) {
	t.inbox.mu.Lock()
	t.inbox.changes = append(t.inbox.changes, c)
	t.inbox.mu.Unlock()
	if chans.Wake(t.changed); c.Litter {
		chans.Wake(t.litter)
	}
}

// errBehind: a replica that is rebuilt while it leads gets changes without applying them.
var errBehind = dc.Errorf(dc.Unavailable, "job", "", "the scheduler missed a change and is reloading the state")

// lock takes mu and brings the cell up to date.
func (t *term) lock() {
	t.mu.Lock()
	t.inbox.mu.Lock()
	changes := t.inbox.changes
	t.inbox.changes = nil
	t.inbox.mu.Unlock()
	for _, c := range changes {
		switch next := t.broker.Cell.Revision + 1; {
		case c.Revision > next:
			t.abandon(errBehind)
		case c.Revision == next:
			t.takeLocked(c)
		}
	}
}

func (t *term) takeLocked(c *work.Change) {
	for _, node := range t.broker.Update(c) {
		t.nodeNews.tell(node)
	}
	t.catalog.noteLocked(c.Jobs)
	t.noteBreakpoints(c.Jobs)
	for _, n := range c.Nodes {
		t.noteLocked(n)
	}
	for _, j := range c.Jobs {
		t.unjudged[j.Id], t.changedJobs[j.Id] = struct{}{}, j.Name
		t.noteInputLocked(j)
		t.noteDroppedLocked(j)
		t.noteScratchLocked(j)
		if t.jobNews.tell(j.Id); j.Ended() {
			t.jobNews.tell(j.Id | atEnd)
		}
	}
}

// confirmed runs fn under the lock, on a cell that has all that was acknowledged before the call.
func (t *term) confirmed(ctx context.Context, fn func() error) error {
	var revision uint64
	if err := t.replica.View(ctx, func(rd storage.Reader) error { revision = job.Revision(rd); return nil }); err != nil {
		return err
	}
	t.lock()
	defer t.mu.Unlock()
	if t.broker.Cell.Revision < revision {
		t.abandon(errBehind)
	}
	select {
	case <-t.over:
		return dc.Errorf(dc.Unavailable, "job", "", "%w", errOver)
	default:
		return fn()
	}
}

var errOver = dc.Errorf(dc.Unavailable, "", "", "the leader's term has ended")

// plan runs the scheduler whenever something may have become possible.
func (t *term) plan(ctx context.Context) {
	var backoff time.Duration
	for ctx.Err() == nil {
		t.lockLocated(ctx)
		now := t.replica.Clock()
		plan := t.judgeLocked()
		if plan == nil {
			plan = t.broker.Plan(now)
		}
		next := t.broker.Next()
		t.mu.Unlock()
		if plan == nil {
			wait := time.Minute // the log's clock may jump
			if next != 0 {
				wait = min(wait, time.Duration(next-now)*time.Millisecond)
			}
			t.await(ctx, t.changed, wait)
			continue
		}
		res, _ := t.insist(ctx, &command.JobsCommand{Op: &command.JobsCommand_Plan{Plan: plan}})
		if res.GetRefused() == 0 {
			backoff = 0
			continue
		}
		t.lock()
		t.broker.Refused(plan)
		t.mu.Unlock()
		retry.Sleep(ctx, backoff)
		backoff = retry.Backoff{First: time.Millisecond, Max: retryPause}.After(backoff)
	}
}

// await waits for news, at most for the time given.
func (t *term) await(ctx context.Context, news <-chan struct{}, most time.Duration) {
	timer := time.NewTimer(most)
	defer timer.Stop()
	select {
	case <-news:
	case <-timer.C:
	case <-ctx.Done():
	case <-t.over:
	}
}

// news has a channel for each id that somebody waits on.
type news map[uint64]chan struct{}

// atEnd, in the id of a job, is for those who wait for its end only.
const atEnd = 1 << 63

func (n news) of(id uint64) <-chan struct{} {
	if n[id] == nil {
		n[id] = make(chan struct{})
	}
	return n[id]
}

func (n news) tell(id uint64) {
	if c := n[id]; c != nil {
		close(c)
		delete(n, id)
	}
}

// reportWork records the outcome of background work.
func (t *term) reportWork(ctx context.Context, what string, err error) {
	unattended.Jobs.ReportOn(ctx, t.cfg.Log, unattended.Subject{Group: t.replica.Group()}, what, err)
}
