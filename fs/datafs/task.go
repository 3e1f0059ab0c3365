package datafs

import (
	"sync"
	"sync/atomic"
	"time"

	"missingos/fs/datafs/internal/marks"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dc/work"
)

// The reasons for which a task is ended.
const (
	lostByCrash     = "its writes to /dc/data were lost when its node's daemon ended"
	lostUnknown     = "its writes to /dc/data may have been lost when its node's daemon ended"
	lostByWriteback = "its changes with write-back were lost"
	lostAndRead     = "its writes to a file were lost, and it went on to read that file"
	lostDescriptor  = "a file that it had open in /dc was lost when its node's daemon ended"
	lostLocks       = "a file that it had open in /dc/data was lost with its node's locks or delegation"
	lostLease       = "its node's lease ended"

	// Their prefixes make the task fail, and not run again; see driver.Config.Lost.
	lostStores  = "SIGBUS: another task or the host stored to the same bytes of a mapped file"
	lostCommits = "SIGKILL: it has closed a database whose last commits could not be stored in /dc/data"
)

// reasons numbers them for markEnded. Add new ones at the end.
var reasons = []string{
	lostByCrash, lostUnknown, lostByWriteback, lostAndRead, lostDescriptor, lostLocks, lostLease, lostStores,
	lostCommits,
}

var errTaskOver = dc.Errorf(dc.Stale, "", "", "the task that made the change has ended, and may run elsewhere")

// The flags of markTask.
const (
	flagParked   = 1 << iota // its daemon has stopped cleanly
	flagUnsafe               // and could not publish its writes
	flagDeferred             // write-back holds changes of it
	flagFragile              // see task.countFragile
	flagSurvivor             // see task.survivor
	flagUnknown              // see task.unknown
	flagHost                 // see task.host
)

// A task is one attempt. A nil task stands for all programs outside tasks.
type task struct {
	losses    *losses
	attempt   attemptID
	restarted time.Duration // see file.Author
	service   bool          // it is started again whenever it ends
	host      bool          // it has no sandbox
	survivor  bool          // a daemon has crashed under it, and its descriptors had nothing to lose
	unknown   bool          // a daemon has crashed under it that kept no marks

	deadline atomic.Int64 // of its lease, by leaseclock.Now; 0: not known
	over     atomic.Bool  // it has ended or is being ended, so its calls are refused
	replaced atomic.Bool  // it may run elsewhere by now, so what it has buffered is refused too

	outlivesLease atomic.Bool // its changes wait while it has no lease

	mu                sync.Mutex
	slot              marks.Slot
	deferred, fragile int
	flags             uint16 // flagParked and flagUnsafe
	gone              bool
	carried           bool // fragile counts one for the descriptors that are being resumed
}

var _ file.Author = (*task)(nil)

func (l *losses) begin(id attemptID, service, host, adopted, handedOver bool) *task {
	t := &task{losses: l, attempt: id, service: service, host: host}
	l.mu.Lock()
	was, marked := l.earlier[id]
	delete(l.earlier, id)
	if _, lost := l.endings[id.taskID]; lost && !adopted {
		t.restarted = leaseclock.Now()
	}
	l.running[id] = t
	l.mu.Unlock()
	if adopted {
		// Without a mark, or with that of a clean stop that is not the last one, a daemon of 0.12 has served it.
		crashed := marked && was.mark.Flags&flagParked == 0 && !handedOver
		t.slot, t.restarted = was.slot, time.Duration(was.mark.Value)
		t.unknown = was.mark.Flags&flagUnknown != 0 || !handedOver && !crashed
		t.survivor = !t.unknown && (crashed || was.mark.Flags&flagSurvivor != 0)
	}
	fragile := adopted && was.mark.Flags&flagFragile != 0
	_ = t.update(func() { // without the mark, the next daemon assumes the worst
		if t.carried = fragile; fragile {
			t.fragile++
		}
	})
	if fragile && !handedOver {
		t.end(lostDescriptor)
	}
	return t
}

// update makes a change and records it for the next daemon.
func (t *task) update(change func()) (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if change(); t.gone && t.deferred == 0 {
		t.losses.table.Load().Remove(t.slot)
		t.slot = 0
		t.losses.pages.forget(t.losses.table.Load(), func(id attemptID) bool { return id == t.attempt })
		t.losses.mu.Lock()
		defer t.losses.mu.Unlock()
		delete(t.losses.running, t.attempt)
		return nil
	}
	m := t.attempt.mark(markTask, uint64(t.restarted))
	m.Flags = t.flags | flagIf(t.deferred > 0, flagDeferred) | flagIf(t.fragile > 0 && !t.gone, flagFragile) |
		flagIf(t.survivor, flagSurvivor) | flagIf(t.unknown, flagUnknown) | flagIf(t.host, flagHost)
	t.slot, err = t.losses.table.Load().Put(t.slot, m)
	return err
}

func flagIf(set bool, flag uint16) uint16 {
	if set {
		return flag
	}
	return 0
}

func (t *task) id() attemptID {
	if t == nil {
		return attemptID{}
	}
	return t.attempt
}

// end has the task killed and started again, as if its machine had died.
func (t *task) end(reason string) {
	if t == nil {
		return
	}
	t.losses.noteEnding(t.attempt, reason, leaseclock.Now())
	if !t.over.Swap(true) {
		t.losses.log.Warn("a task is ended", "job", t.attempt.job, "task", t.attempt.index, "reason", reason)
		t.losses.kill(&work.Attempt{Job: t.attempt.job, Task: t.attempt.index, Number: t.attempt.number})
	}
}

// park notes that this daemon serves the task no more. safe says that its open files have lost nothing.
func (t *task) park(safe bool) {
	if t != nil {
		t.retire()
		_ = t.update(func() { t.flags = flagParked | flagIf(!safe, flagUnsafe) }) // or it looks like a crash
	}
}

func (t *task) retire() {
	t.over.Store(true)
	t.replaced.Store(true)
}

// countFragile counts the descriptors that would not outlive a crash, and whose loss the task might not notice.
func (t *task) countFragile(change int) error {
	if t == nil {
		return nil
	}
	return t.update(func() { t.fragile += change })
}

// Lease implements file.Author.
func (t *task) Lease() (time.Duration, error) {
	left, err := t.bufferLease()
	if t != nil && t.over.Load() {
		return 0, errTaskOver
	}
	return left, err
}

// bufferLease is Lease for writes that were acknowledged. They are still published for a task that is being ended,
// since others may share their buffer.
func (t *task) bufferLease() (left time.Duration, _ error) {
	if t == nil {
		return 0, nil
	}
	if deadline := t.deadline.Load(); deadline != 0 && !t.replaced.Load() {
		if left = time.Duration(deadline) - leaseclock.Now(); left <= 0 && t.outlivesLease.Load() {
			return 0, synth.ErrNoLease
		} else if left <= 0 {
			t.end(lostLease)
			t.retire()
		}
	}
	if t.replaced.Load() {
		return 0, errTaskOver
	}
	return left, nil
}

// Defer implements file.Author.
func (t *task) Defer() (settle func(lost bool), ok bool) {
	if t.countDeferred(1) != nil {
		_ = t.countDeferred(-1)
		return nil, false
	}
	return func(lost bool) {
		if lost {
			t.end(lostByWriteback)
		}
		_ = t.countDeferred(-1) // a mark too many is safe
	}, true
}

func (t *task) countDeferred(change int) error {
	t.mu.Lock()
	same := t.deferred > 0 && t.deferred+change > 0 && t.slot != 0
	if same {
		t.deferred += change
	}
	t.mu.Unlock()
	if same {
		return nil
	}
	return t.update(func() { t.deferred += change })
}

func (t *task) defers() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.deferred > 0
}

// Restarted implements file.Author.
func (t *task) Restarted() time.Duration { return t.restarted }

// tasks are the authors of writes that are committed together.
type tasks []*task

func (ts tasks) Lease() (least time.Duration, _ error) {
	for _, t := range ts {
		left, err := t.bufferLease()
		if err != nil {
			return 0, err
		}
		if least == 0 || left != 0 && left < least {
			least = left
		}
	}
	return least, nil
}

func (ts tasks) Defer() (func(lost bool), bool) {
	var all []func(bool)
	settleAll := func(lost bool) {
		for _, settle := range all {
			settle(lost)
		}
	}
	for _, t := range ts {
		settle, ok := t.Defer()
		if !ok {
			settleAll(false)
			return nil, false
		}
		all = append(all, settle)
	}
	return settleAll, true
}

func (ts tasks) Restarted() time.Duration {
	first := ts[0].restarted
	for _, t := range ts {
		first = min(first, t.restarted)
	}
	return first
}
