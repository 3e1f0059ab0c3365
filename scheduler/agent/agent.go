package agent

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dc/work"
)

// Config is what an agent needs. Offer, Leader, Runner and Archive are required.
type Config struct {
	// Offer is what the node has for tasks, its labels, and whether it drains. It is asked before every heartbeat.
	Offer   func() *work.Node
	Leader  Leader
	Runner  Runner
	Archive Archive
	// Now is a clock that counts suspended time. Default: leaseclock.Now.
	Now func() time.Duration
	Log *slog.Logger

	// Worker is set on a worker, and Enforce tells whether the mode is enforce. In both cases tasks are contained.
	Worker  bool
	Enforce func() bool
	// Breakpoints is called for a task when its job first has breakpoints. Optional.
	Breakpoints func(Process) TaskWatcher
	// Secrets fetches the values of the secrets of a job that is placed on this node.
	Secrets func(ctx context.Context, job uint64, version uint32) (map[string][]byte, error)
	// Flush commits the node's changes to files with write-back, before a task's end is reported. Optional.
	Flush func(context.Context) error
	// Formats says which commands and fields the cluster may use yet. Default: all.
	Formats dc.Formats
	// Format013 restricts Formats further. New code sets only Formats.
	Format013 dc.Gate
	// Uncommitted tells whether some of those changes are an attempt's, whose end then has to wait. Optional.
	Uncommitted func(*work.Attempt) bool
}

const (
	idleBeat     = 2 * time.Second        // how long the leader may hold a heartbeat for news
	urgentBeat   = 500 * time.Millisecond // of a node with endpoints, which vanish when it is silent, or with tasks that live on its slack
	firstBackoff = 50 * time.Millisecond
	maxBackoff   = 500 * time.Millisecond
	maxStarting  = 2                     // tasks that are being started at the same time
	refill       = 10 * time.Millisecond // after ends are reported, for the tasks that take their room: else one end brings one task, for ever
	gatherFor    = 100 * time.Millisecond
	maxOutcomes  = 1024
	pruneEvery   = time.Minute
	farewell     = 2 * time.Second // for the last words to the leader
)

// Agent runs the tasks of one node.
type Agent struct {
	cfg      Config
	starting chan struct{} // a token for each task being started
	news     chan struct{} // holds a token when there are outcomes
	removals chan struct{} // likewise when there may be local volumes to delete
	stop     context.CancelFunc
	workers  sync.WaitGroup
	node     atomic.Pointer[work.Node] // as registered
	parsed   atomic.Pointer[driver.Task]
	queued   atomic.Int32            // tasks that are being started, or wait for it
	informed atomic.Bool             // orders have come
	leaving  atomic.Bool             // see Leave
	renewal  atomic.Pointer[renewal] // the last that the leader began

	gpus gpuHolders

	// Of the goroutine that follows the orders.
	epoch, seen uint64
	adopted     []Process // that may have the long lease of a restart

	mu       sync.Mutex
	tasks    map[string]*task // what the orders name, and what still runs
	held     map[numbered]bool
	outcomes []*work.Outcome      // to be reported, in order
	removed  []*work.LocalVolume  // to be deleted
	deleted  []uint64             // the ids of those that have been
	logs     map[uint64]*logBatch // by job: those that still take lines
}

// Start takes over what an earlier daemon has left running, and keeps the node at work until Close.
func Start(cfg Config) *Agent {
	cfg.Formats = cfg.Formats.With(dc.Format013, cfg.Format013)
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Now == nil {
		cfg.Now = leaseclock.Now
	}
	ctx, stop := context.WithCancel(dc.WithPrincipal(context.Background(), dc.System(0))) // the client adds the node
	a := &Agent{cfg: cfg, starting: make(chan struct{}, maxStarting), news: make(chan struct{}, 1), stop: stop, tasks: map[string]*task{}, held: map[numbered]bool{}}
	a.removals = make(chan struct{}, 1)
	a.gpus.holders, a.gpus.freed = map[string]*driver.Task{}, make(chan struct{})
	for _, p := range cfg.Runner.Recover() {
		t := a.add(p.Task().Attempt, p.Task().Fence)
		t.process = p
		a.adopted = append(a.adopted, p)
		a.hold(p.Task(), true)
		a.workers.Go(func() { t.run(ctx) })
	}
	for _, loop := range []func(context.Context){a.follow, a.report, a.prune, a.deleteVolumes} {
		a.workers.Go(func() { loop(ctx) })
	}
	return a
}

// Leave comes before tasks are killed for a final stop. Close reports their loss, so that none is placed here again.
func (a *Agent) Leave() { a.leaving.Store(true) }

// Close ends the agent while the cluster can still be reached. With keep, tasks go on under a long lease, for the next daemon; else they are killed, and may run
// elsewhere at once.
func (a *Agent) Close(ctx context.Context, keep bool) {
	a.stop()
	a.workers.Wait()
	left := slices.DeleteFunc(a.all(), func(t *task) bool { return t.process == nil || t.ended.Load() })
	restarting, patience := keep && len(left) > 0, farewell
	if restarting {
		patience = dc.SessionTTL / 2 // an election may be under way
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if !keep {
		for _, t := range left {
			t.process.Abort()
		}
		left = slices.DeleteFunc(left, func(t *task) bool {
			done := await(ctx, t.process.Done())
			if done {
				a.flushFiles(ctx, t.attempt)
			}
			safe := done && (a.cfg.Uncommitted == nil || !a.cfg.Uncommitted(t.attempt))
			if safe && t.process.Exit().Cause != shim.Lost { // it had ended by itself, and must not run again
				t.tell(outcome(t.process.Exit(), nil))
			}
			return done
		})
	}
	for _, t := range left {
		if outlivesLease(t.process) { // this may be a stop for good
			t.process.Order(shim.Order{KeepFor: dc.JobRestartLease})
		}
	}
	if a.epoch == 0 || a.flush(ctx) != nil {
		return
	}
	if restarting {
		_, _ = a.register(ctx, a.node.Load(), true) // else the lease is the usual one
	}
	orders, deadline, err := a.sync(ctx, &work.Heartbeat{Epoch: a.epoch, Leaving: len(left) == 0, Restarting: restarting, SaidNs: a.cfg.Now().Nanoseconds()})
	if err != nil {
		return
	}
	for _, as := range orders.Assignments {
		for _, al := range as.Allocations {
			if t := a.tasks[attempt(as, al).Name()]; t != nil && t.process != nil {
				t.process.Order(shim.Order{Deadline: deadline})
			}
		}
	}
}

// follow renews the lease and carries out orders.
func (a *Agent) follow(ctx context.Context) {
	for backoff := time.Duration(0); retry.Sleep(ctx, backoff); {
		err := a.beat(ctx, backoff == 0)
		switch {
		case err == nil && a.seen != 0:
			backoff = 0
			continue
		case errors.Is(err, dc.Stale):
			a.cfg.Log.Warn("the node's lease has ended, so its tasks are stopped", "epoch", a.epoch)
			a.epoch = 0
			a.obey(ctx, &work.Orders{}, 0)
		case err != nil:
			a.cfg.Log.Debug("heartbeat for tasks", "err", err)
		}
		backoff = retry.Backoff{First: firstBackoff, Max: maxBackoff}.After(backoff)
	}
}

// curtail cuts long leases back, as registering does at the leader; but not before there is a leader to renew them.
func (a *Agent) curtail(ctx context.Context) error {
	if len(a.adopted) == 0 {
		return nil
	}
	if _, _, err := a.sync(ctx, &work.Heartbeat{}); err != nil && !errors.Is(err, dc.Stale) {
		return err
	}
	for _, p := range a.adopted {
		p.Order(shim.Order{Curtail: a.cfg.Now() + dc.SessionTTL - dc.JobLeaseMargin})
	}
	a.adopted = nil
	return nil
}

func (a *Agent) beat(ctx context.Context, patient bool) error {
	if err := a.curtail(ctx); err != nil {
		return err
	}
	if offer := a.cfg.Offer(); a.epoch == 0 || !proto.Equal(offer, a.node.Load()) {
		epoch, err := a.register(ctx, offer, false)
		if err != nil {
			return err
		}
		a.epoch, a.seen = epoch, 0
		a.node.Store(offer)
		a.cfg.Log.Info("ready for tasks", "epoch", epoch, "draining", offer.Draining)
	}
	var slack work.Amount
	wait := idleBeat
	for _, t := range a.all() {
		t.mu.Lock()
		if !t.order.as.GetUnreserved() {
			slack.Add(1, t.slack)
		}
		if t.urgent {
			wait = urgentBeat
		}
		t.mu.Unlock()
	}
	if !patient {
		wait = 0
	}
	orders, deadline, err := a.sync(ctx, &work.Heartbeat{
		Epoch: a.epoch, Seen: a.seen, WaitMs: wait.Milliseconds(), Slack: slack.Slice(), Deleted: a.deletedVolumes(),
	})
	if err == nil {
		a.obey(ctx, orders, deadline)
		a.informed.Store(true)
	}
	return err
}

func (a *Agent) register(ctx context.Context, offer *work.Node, restarting bool) (epoch uint64, err error) {
	n := proto.CloneOf(offer)
	n.Restarting, n.SaidNs = restarting, a.cfg.Now().Nanoseconds()
	return a.cfg.Leader.Register(ctx, n)
}

// sync sends a heartbeat, and gives the orders with the deadline until which they hold.
func (a *Agent) sync(ctx context.Context, beat *work.Heartbeat) (*work.Orders, time.Duration, error) {
	var sent time.Duration
	orders, err := a.cfg.Leader.Sync(ctx, func() *work.Heartbeat {
		this := proto.CloneOf(beat)
		sent, beat.WaitMs = a.cfg.Now(), 0 // after an attempt that failed there is no time to lose
		return this
	})
	return orders, sent + time.Duration(orders.GetLeaseMs())*time.Millisecond - dc.JobLeaseMargin, err
}

func attempt(as *work.Assignment, al *work.Allocation) *work.Attempt {
	return &work.Attempt{Job: as.Job, Task: al.Task, Number: al.Attempt}
}

// obey passes orders on: what is new starts, what is not named any more is killed.
func (a *Agent) obey(ctx context.Context, orders *work.Orders, deadline time.Duration) {
	if a.seen = orders.Revision; !orders.Same {
		a.noteRemoved(orders.Removed)
	}
	named := map[*task]bool{}
	var added []*task
	for _, as := range orders.Assignments {
		for _, al := range as.Allocations {
			t := a.find(attempt(as, al).Name())
			fresh := t == nil
			if fresh && !al.Started && as.Spec == nil {
				continue // it comes with the next orders
			} else if fresh {
				t = a.add(attempt(as, al), al.Fence)
			}
			named[t] = true
			if t.instruct(func(o *order) { o.as, o.al, o.deadline = as, al, deadline }); fresh {
				added = append(added, t)
			}
		}
	}
	for _, t := range a.all() {
		switch {
		case named[t]:
		case orders.Same:
			t.instruct(func(o *order) { o.deadline = deadline })
		case t.ended.Load():
			a.mu.Lock()
			delete(a.tasks, t.attempt.Name())
			a.mu.Unlock()
		default:
			t.instruct(func(o *order) { o.disowned = true })
		}
	}
	for _, t := range added { // only now, since awaitRetired looks for the disowned ones
		a.workers.Go(func() { t.run(ctx) })
	}
}

func (a *Agent) add(id *work.Attempt, fence uint64) *task {
	t := &task{agent: a, attempt: id, fence: fence, urgent: true, woken: make(chan struct{}, 1), cancelled: make(chan struct{})}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.tasks[id.Name()] = t
	return t
}

func (a *Agent) find(name string) *task {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.tasks[name]
}

func (a *Agent) all() []*task {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Values(a.tasks))
}

func (a *Agent) report(ctx context.Context) {
	for await(ctx, a.news) {
		a.gather(ctx)
		a.mu.Lock()
		ends := slices.ContainsFunc(a.outcomes, func(o *work.Outcome) bool { return o.What != work.Outcome_RUNNING })
		a.mu.Unlock()
		if err := a.flush(ctx); err != nil {
			a.cfg.Log.Debug("report of tasks", "err", err)
			retry.Sleep(ctx, maxBackoff)
			chans.Wake(a.news)
		} else if ends {
			retry.Sleep(ctx, refill)
		}
	}
}

// gather lets outcomes pile up while the node has more to start: a report costs all voters more than a short task costs this one.
func (a *Agent) gather(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, gatherFor)
	defer cancel()
	for a.queued.Load() > 0 && await(ctx, a.news) {
	}
}

// flush reports all outcomes.
func (a *Agent) flush(ctx context.Context) error {
	for sent := 0; ; {
		a.mu.Lock()
		a.outcomes = a.outcomes[sent:]
		sent = min(len(a.outcomes), maxOutcomes)
		if at := slices.IndexFunc(a.outcomes[:sent], func(o *work.Outcome) bool { return o.Near != nil }); at >= 0 {
			sent = at + 1 // several of those could exceed the size of a report
		}
		batch := a.outcomes[:sent:sent]
		a.mu.Unlock()
		if sent == 0 {
			return nil
		}
		if err := a.cfg.Leader.Report(ctx, batch); err != nil {
			return err
		}
	}
}

func (a *Agent) prune(ctx context.Context) {
	for retry.Sleep(ctx, pruneEvery) {
		if !a.informed.Load() {
			continue
		}
		err := a.cfg.Runner.Prune(time.Now(), func(name string) bool { return a.find(name) != nil })
		unattended.Tasks.Report(ctx, a.cfg.Log, "remove old files of tasks and unpacked images", err)
		if err != nil {
			a.cfg.Log.Warn("cannot remove old files of tasks", "err", err)
		}
	}
}

// await gives false if ctx has ended.
func await[T any](ctx context.Context, c <-chan T) bool {
	select {
	case <-c:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
