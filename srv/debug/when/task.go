package when

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/span"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/debug/when/whenpb"
)

// A task is one attempt of a job with breakpoints.
type task struct {
	node    *Node
	process *driver.Process
	armed   atomic.Uint64 // the revision that is in force
	wrote   chan struct{}
	matches chan match
	closing chan struct{}
	cancel  context.CancelFunc
	running sync.WaitGroup
	ops     *span.Watcher // of the agent's goroutine

	mu       sync.Mutex
	revision uint64
	paused   bool
	points   []*point
	unparsed error
	holds    []hold
	caught   bool // `exit` has matched
	closed   bool
}

// A point is a breakpoint of one task.
type point struct {
	breakpoint

	reading sync.Mutex
	offsets [len(streams)]int64 // of log: where the lines begin that it has not seen
}

// A match keeps its task frozen until release is called.
type match struct {
	line, detail string
	release      func()
}

// A hold is a match that found the job frozen at a revision. It lasts until the thaw, so the task cannot run between
// the leader's answer and its orders.
type hold struct {
	revision uint64
	release  func()
}

func newTask(n *Node, p *driver.Process) *task {
	const maxMatches = 64 // the task is frozen from the first, so only its calls in progress add more
	ctx, cancel := context.WithCancel(dc.WithPrincipal(context.Background(), dc.System(n.env.Node)))
	t := &task{
		node: n, process: p, cancel: cancel,
		wrote: make(chan struct{}, 1), matches: make(chan match, maxMatches), closing: make(chan struct{}),
	}
	t.running.Go(func() { t.run(ctx) })
	return t
}

// Order implements [agent.TaskWatcher].
func (t *task) Order(b *work.Breakpoints, paused, unbegun bool) {
	if b == nil {
		b = &work.Breakpoints{Revision: math.MaxUint64}
	}
	t.mu.Lock()
	t.applyLocked(b, paused)
	wantsOps, wantsExit := t.hasLocked(kindTrace) || t.hasLocked(kindChange), t.hasLocked(kindExit)
	t.mu.Unlock()
	if t.armed.Load() == b.Revision {
		return
	}
	if wantsOps && t.ops == nil {
		t.ops = t.node.env.Spans.Watch(0, func(op *span.Op) bool { t.matchOp(op); return false })
	} else if !wantsOps && t.ops != nil {
		t.ops.Close()
		t.ops = nil
	}
	var exits driver.ExitWatcher
	if wantsExit {
		exits = t
	}
	if t.process.WatchExit(exits, unbegun) {
		t.armed.Store(b.Revision)
	}
}

func (t *task) applyLocked(b *work.Breakpoints, paused bool) {
	old := t.points
	if t.frozenLocked() {
		old = nil // the lines from before a thaw do not count
	}
	if t.paused = paused; t.revision == b.Revision {
		return
	}
	t.revision, t.points, t.unparsed = b.Revision, nil, nil
	for _, stored := range b.List {
		if i := slices.IndexFunc(old, func(p *point) bool { return p.line == stored.Line }); i >= 0 {
			t.points = append(t.points, old[i])
		} else if parsed, err := parse(stored.Line, stored.Mount); err == nil {
			t.points = append(t.points, &point{breakpoint: parsed, offsets: t.outputEnds()})
		} else {
			t.unparsed = err // this machine does not know a user's name
		}
	}
	t.releaseThawedLocked()
}

func (t *task) releaseThawedLocked() {
	for len(t.holds) > 0 && !t.paused && t.holds[0].revision < t.revision {
		t.holds[0].release()
		t.holds = t.holds[1:]
	}
}

func (t *task) frozenLocked() bool { return t.paused || len(t.holds) > 0 }

func (t *task) hasLocked(k kind) bool {
	return slices.ContainsFunc(t.points, func(p *point) bool { return p.kind == k })
}

func (t *task) problem() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.unparsed != nil:
		return t.unparsed.Error()
	case t.hasLocked(kindTrace) && !t.node.env.Spans.On():
		return "tracing is off"
	}
	return ""
}

// Failing implements [driver.ExitWatcher].
func (t *task) Failing(description string, release func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.caught = true
	t.queueLocked(match{string(kindExit), description, release})
}

// CannotTrace implements [driver.ExitWatcher].
func (t *task) CannotTrace(err error) {
	t.node.warn(t.process.Task(), fmt.Sprintf("the breakpoint exit will match only after this task has ended: %v", err))
}

// hitLocked freezes the task at once, and has the leader told.
func (t *task) hitLocked(line, detail string) {
	if !t.frozenLocked() {
		t.queueLocked(match{line, detail, t.process.Hold()})
	}
}

func (t *task) queueLocked(m match) {
	if !t.closed {
		select {
		case t.matches <- m:
			return
		default:
		}
	}
	m.release()
}

func (t *task) run(ctx context.Context) {
	for {
		select {
		case m := <-t.matches:
			t.report(ctx, m)
		case <-t.wrote:
			if t.matchOutput(false) {
				chans.Wake(t.wrote)
			}
		case <-t.closing:
			for len(t.matches) > 0 {
				t.report(ctx, <-t.matches)
			}
			return
		}
	}
}

func (t *task) report(ctx context.Context, m match) {
	a := t.process.Task().Attempt
	var reply *whenpb.HitReply
	call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		request := &whenpb.HitRequest{Header: h, Job: a.Job, Task: a.Task, Line: m.line, Detail: printable(m.detail)}
		reply, err = whenpb.NewBreakpointsClient(cc).Hit(ctx, request)
		return err
	}
	if err := callLeader(ctx, t.node.env.Client, call); err != nil && ctx.Err() == nil {
		t.node.warn(t.process.Task(), fmt.Sprintf("the breakpoint %q could not freeze the job: %v", m.line, err))
	}
	if !reply.GetFrozen() {
		m.release()
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.holds = append(t.holds, hold{reply.Revision, m.release})
	t.releaseThawedLocked()
}

// Close implements [agent.TaskWatcher].
func (t *task) Close(ctx context.Context) {
	defer t.cancel()
	defer context.AfterFunc(ctx, t.cancel)()
	for ctx.Err() == nil && t.matchOutput(true) {
	}
	t.mu.Lock()
	if ctx.Err() == nil && t.hasLocked(kindExit) && !t.caught {
		if exit := t.process.Exit(); exit.Cause == shim.Failed || exit.Cause == shim.Itself && exit.Code != 0 {
			t.hitLocked(string(kindExit), exit.Reason+"; its processes are gone")
		}
	}
	t.closed = true
	t.mu.Unlock()
	close(t.closing)
	t.running.Wait()
	t.Order(nil, false, false)
	t.node.forget(t.process)
}
