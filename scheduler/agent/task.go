package agent

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
)

const (
	// extendStep is by how much a deadline must have moved for the shim to be woken.
	extendStep = 900 * time.Millisecond
	// startPatience is how long a task that is slow to begin keeps others from beginning.
	startPatience = 200 * time.Millisecond
	// killPatience is how long a shim has to kill its task.
	killPatience = 10 * time.Second
)

// A task is one allocation's life on this node.
type task struct {
	agent     *Agent
	attempt   *work.Attempt
	fence     uint64
	process   Process       // set before run, or by it
	woken     chan struct{} // holds a token when there is a new order
	cancelled chan struct{} // closed when it is to end
	ended     atomic.Bool
	lasting   atomic.Pointer[Process] // the process, if it outlives its lease

	mu     sync.Mutex
	order  order
	slack  work.Amount
	urgent bool // it calls for urgentBeat, or has not begun and may

	// Of copyOutput.
	gap     bool      // its last append has failed
	counted time.Time // when progress.Log.From was the end of the log

	telling sync.Mutex // keeps reports of the running task in order
	told    *running   // the last of them; nil if this daemon has made none
	// imagePorts are those of Task.ImagePorts that it listens on.
	imagePorts []uint32
	programs   *shim.ProgramStates // as of the last followPrograms
	sidecars   []*sidecarRun       // by the index of the program; nil for one that does not run

	saving   sync.Mutex
	progress driver.Progress
}

// An order is what the leader wants of a task. One that was taken over has none at first.
type order struct {
	as       *work.Assignment
	al       *work.Allocation
	deadline time.Duration
	disowned bool
}

func (o *order) ends() bool { return o.disowned || o.al.GetStop() }

func (t *task) instruct(change func(*order)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.order.disowned {
		return
	}
	if change(&t.order); t.order.ends() && !chans.Closed(t.cancelled) {
		close(t.cancelled)
	}
	chans.Wake(t.woken)
}

func (t *task) orders() order {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.order
}

func (t *task) tell(o *work.Outcome) {
	a := t.agent
	o.Job, o.Task, o.Fence, o.Reason = t.attempt.Job, t.attempt.Task, t.fence, strings.ToValidUTF8(o.Reason, "?")
	o.OutOfMemory = chans.Closed(t.outOfMemory()) && a.cfg.Formats.Check(dc.Format013) == nil
	o.TimedOut = o.TimedOut && a.cfg.Formats.Check(dc.Format013) == nil
	if a.cfg.Formats.Check(dc.Format014) != nil {
		o.Consumed = nil
	}
	if len(o.Gpus) > 0 && a.cfg.Formats.Check(dc.Format015) != nil {
		o.Gpus = nil
	}
	a.mu.Lock()
	a.outcomes = append(a.outcomes, o)
	a.mu.Unlock()
	chans.Wake(a.news)
}

// run sees the task to its end. If ctx ends before, it leaves it as it is.
func (t *task) run(ctx context.Context) {
	var end *work.Outcome
	holds := t.process != nil
	if !holds {
		t.process = t.agent.cfg.Runner.Find(t.attempt)
	}
	s := &steering{task: t, adopted: t.process != nil}
	if s.adopted {
		t.progress = t.process.Progress()
	} else {
		end = t.start(ctx, s)
		holds = end == nil
	}
	if end == nil {
		end = t.watch(ctx, s)
	}
	if ctx.Err() != nil || t.agent.leaving.Load() && end.GetWhat() == work.Outcome_LOST {
		return
	}
	if holds {
		t.agent.hold(t.process.Task(), false)
	}
	t.ended.Store(true)
	t.tell(end)
}

// start gives an outcome if the task has not got a process.
func (t *task) start(ctx context.Context, s *steering) *work.Outcome {
	a, o := t.agent, t.orders()
	if o.al.Started {
		return &work.Outcome{What: work.Outcome_LOST, Exit: -1, Reason: "its node knows nothing of it"}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	a.workers.Go(func() {
		await(ctx, t.cancelled)
		cancel()
	})
	unbegun := &work.Outcome{What: work.Outcome_STOPPED, Exit: -1, Reason: "it had not begun"}
	a.queued.Add(1)
	defer chans.Wake(a.news)
	defer a.queued.Add(-1)
	select {
	case a.starting <- struct{}{}:
	case <-ctx.Done():
		return unbegun
	}
	turn, yield := context.WithTimeout(ctx, startPatience)
	defer yield()
	context.AfterFunc(turn, func() { <-a.starting })
	if chans.Closed(t.cancelled) {
		return unbegun
	}
	job, err := t.surround(o.as)
	if err == nil {
		a.awaitRetired(ctx, job)
		if err = a.claimDevices(ctx, job); err == nil {
			t.process, err = a.launch(ctx, o.as, job)
		}
		if err != nil {
			a.hold(job, false)
		}
	}
	switch {
	case err != nil && ctx.Err() != nil:
		return unbegun
	case err != nil:
		return failure(err)
	}
	if s.steer(); s.frozen {
		return nil
	}
	select {
	case <-t.process.Started():
	case <-t.process.Done():
	case <-turn.Done():
	}
	return nil
}

// flushFiles keeps a crash from losing the files of a task that counts as done.
func (a *Agent) flushFiles(ctx context.Context, id *work.Attempt) {
	for again := a.cfg.Flush != nil; again; {
		bounded, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		if err := a.cfg.Flush(bounded); err != nil && ctx.Err() == nil {
			a.cfg.Log.Warn("a task has ended, and changes with write-back are not committed yet", "err", err)
		}
		cancel()
		again = a.cfg.Uncommitted != nil && a.cfg.Uncommitted(id) && retry.Sleep(ctx, maxBackoff)
	}
}

func failure(err error) *work.Outcome {
	o := &work.Outcome{What: work.Outcome_FAILED, Exit: shim.CannotStart, Reason: "it cannot be started: " + err.Error()}
	switch {
	case errors.Is(err, fs.ErrNotExist) || errors.Is(err, dc.NotFound):
		o.Exit = shim.NotFound
	case errors.Is(err, dc.Unavailable):
		o.What = work.Outcome_LOST
	}
	return o
}

// watch passes orders on until the task has ended, and says how it has.
func (t *task) watch(ctx context.Context, s *steering) *work.Outcome {
	p := t.process
	if outlivesLease(p) {
		t.lasting.Store(&p)
	}
	var copier, checks sync.WaitGroup
	copier.Go(func() { t.copyOutput(ctx) })
	alive, stop := context.WithCancel(ctx)
	oom := t.outOfMemory()
	var programs <-chan struct{}
	for started := p.Started(); ctx.Err() == nil && !chans.Closed(p.Done()); {
		select {
		case <-started:
			started, programs = nil, t.programsChanged()
			s.begun = true
			s.followStart(alive, &checks, s.adopted)
		case <-programs:
			s.followStart(alive, &checks, false)
		case <-oom:
			oom = nil
			t.tellAgain()
		case <-t.woken:
		case <-s.noticed:
		case <-s.overdue:
			p.Abort()
		case <-p.Done():
		case <-ctx.Done():
		}
		s.steer()
	}
	stop()
	checks.Wait()
	if ctx.Err() == nil && chans.Closed(p.Started()) && (!s.begun || p.Task().Spec.Kind.Endless()) {
		t.tellRunning(false, "") // its endpoint does not wait for its output to be copied
	}
	if s.watcher != nil {
		s.watcher.Close(ctx)
	}
	if copier.Wait(); ctx.Err() != nil {
		return nil
	}
	t.mu.Lock()
	t.slack, t.urgent = work.Amount{}, false
	t.mu.Unlock()
	sealed := t.seal(ctx)
	t.agent.flushFiles(ctx, t.attempt) // first, since a loss changes the exit
	end := outcome(p.Exit(), sealed)
	t.addSplits(end)
	end.Programs = t.endedPrograms()
	if job := p.Task(); job != nil {
		end.Reason = driver.JoinNotes(end.Reason, job.ImageNote)
	}
	return end
}

func outcome(exit shim.Exit, sealed *work.Sealed) *work.Outcome {
	o := &work.Outcome{What: work.Outcome_FAILED, Exit: int32(exit.Code), Reason: exit.Reason, Sealed: sealed}
	if c := exit.Consumed; c != (shim.Consumed{}) {
		o.Consumed = &work.Consumed{
			UserMicros: c.User.Microseconds(), SystemMicros: c.System.Microseconds(), MaxRssBytes: c.MaxRSSBytes,
		}
	}
	switch {
	case exit.Cause == shim.Ordered:
		o.What = work.Outcome_STOPPED
	case exit.Cause == shim.Lost:
		o.What = work.Outcome_LOST
	case exit.Cause == shim.Itself && exit.Code == 0:
		o.What = work.Outcome_SUCCEEDED
	default:
		o.TimedOut = exit.TimedOut
	}
	return o
}

// followStart is called when the task has started, and after each change among its programs.
func (s *steering) followStart(ctx context.Context, checks *sync.WaitGroup, adopted bool) {
	if s.runner() == nil {
		s.commandBegun = true
		s.task.begun(ctx, checks, adopted)
		return
	}
	s.followPrograms(ctx, checks, adopted)
	switch {
	case s.process.PID() == 0:
		s.tellRunning(false, "")
	case !s.commandBegun:
		s.commandBegun = true
		s.task.begun(ctx, checks, adopted)
		if adopted { // a sidecar may have ended meanwhile
			s.tellAgain()
		}
	default:
		s.tellAgain()
	}
}

// begun reports the start of the command, and begins what goes on while the task runs.
func (t *task) begun(ctx context.Context, checks *sync.WaitGroup, adopted bool) {
	spec := t.process.Task().Spec
	health := spec.HealthWith(t.process.Task().ImageHealth)
	if t.findImagePorts() { // first, so that a task that was taken over keeps its endpoints
		checks.Go(func() { t.awaitImagePorts(ctx) })
	}
	if !adopted || !health.Wanted() { // else it stays as ready as it was, until checks say otherwise
		t.tellRunning(spec.Kind.Endless() && !health.Wanted(), t.process.Note())
	}
	t.mu.Lock()
	t.urgent = spec.Kind.Endless() && len(spec.ServicePorts())+len(t.process.Task().ImagePorts) > 0 || spec.Preemptible
	t.mu.Unlock()
	if health.Wanted() {
		checks.Go(func() {
			t.checkReady(ctx, "", health, func(ready bool, reason string) {
				t.tellRunning(ready, cmp.Or(reason, t.process.Note()))
			})
		})
	}
	if spec.Live.Wanted() {
		checks.Go(func() {
			t.checkAlive(ctx, "", &spec.Live, func(reason string) {
				t.withdraw(ctx, reason)
				t.process.Order(shim.Order{Fail: reason})
			})
		})
	}
	if spec.Kind.Endless() && !spec.Preemptible {
		checks.Go(func() { t.measure(ctx, spec.Need) })
	}
}

// A peerSetter is a Process that can have a private network, as [driver.Process] can.
type peerSetter interface{ SetPeers(*work.Peers) }

// steering is what a process has been told.
type steering struct {
	*task
	adopted, begun, stopped, killed bool
	retired, commandBegun           bool
	deadline                        time.Duration
	frozen, known                   bool             // one that was taken over may be either
	overdue                         <-chan time.Time // when the shim should have killed it
	signalAt                        time.Time        // when a task that is to stop gets its signal
	noticed                         <-chan time.Time // fires then
	watcher                         TaskWatcher      // nil until its job has breakpoints
}

func (s *steering) steer() {
	o, p := s.orders(), s.process
	if o.disowned {
		s.disown()
		return
	}
	if o.al == nil || s.killed {
		return
	}
	s.passBreakpoints(o)
	if p, ok := p.(peerSetter); ok && o.as.Peers != nil {
		p.SetPeers(o.as.Peers)
	}
	if frozen := o.as.Paused && !o.ends(); frozen != s.frozen || s.begun && s.adopted && !s.known {
		s.frozen, s.known = frozen, s.begun
		p.Freeze(frozen)
	}
	switch {
	case o.al.Kill:
		s.killed, s.overdue = true, time.After(min(killPatience, o.deadline-s.agent.cfg.Now()))
		p.Order(shim.Order{Kill: true})
		return
	case o.al.Stop && !s.stopped && s.withdrawn(time.Duration(o.al.WithdrawMs)*time.Millisecond):
		s.stopped = true
		p.Order(shim.Order{Stop: true})
	}
	if s.frozen && s.deadline == 0 && !s.adopted {
		return // it begins with its first deadline, after the thaw
	}
	if o.deadline >= s.deadline+extendStep {
		s.deadline, s.overdue = o.deadline, s.leaseOverdue(o.deadline)
		p.Order(shim.Order{Deadline: o.deadline})
	}
	for _, sig := range o.as.Signals {
		if s.begun && sig.Serial > max(s.fence, s.progress.Signal) && (sig.Task == nil || *sig.Task == s.attempt.Task) {
			s.advance(func(p *driver.Progress) { p.Signal = sig.Serial })
			p.Order(shim.Order{Signal: int(sig.Number)})
		}
	}
}

func (t *task) advance(change func(*driver.Progress)) {
	t.saving.Lock()
	defer t.saving.Unlock()
	change(&t.progress)
	t.process.SaveProgress(t.progress)
}
