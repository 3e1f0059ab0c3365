package losses

import (
	"sync"
	"sync/atomic"
	"time"

	"missingos/fs/datafs/internal/marks"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/leaseclock"
)

// The reasons for which a task is ended.
const (
	lostByCrash     = "its writes to /dc/data were lost when its node's daemon ended"
	LostUnknown     = "its writes to /dc/data may have been lost when its node's daemon ended"
	lostByWriteback = "its changes with write-back were lost"
	lostAndRead     = "its writes to a file were lost, and it went on to read that file"
	LostDescriptor  = "a file that it had open in /dc was lost when its node's daemon ended"
	LostLocks       = "a file that it had open in /dc/data was lost with its node's locks or delegation"
	lostLease       = "its node's lease ended"

	// Their prefixes make the task fail, and not run again; see driver.Config.Lost.
	LostStores  = "SIGBUS: another task or the host stored to the same bytes of a mapped file"
	LostCommits = "SIGKILL: it has closed a database whose last commits could not be stored in /dc/data"
)

// reasons numbers them for markEnded. Add new ones at the end.
var reasons = []string{
	lostByCrash, LostUnknown, lostByWriteback, lostAndRead, LostDescriptor, LostLocks, lostLease, LostStores,
	LostCommits,
}

var errTaskOver = dc.Errorf(dc.Stale, "", "", "the task that made the change has ended, and may run elsewhere")

// The flags of markTask.
const (
	flagParked   = 1 << iota // its daemon has stopped cleanly
	flagUnsafe               // and could not publish its writes
	flagDeferred             // write-back holds changes of it
	flagFragile              // see Task.CountFragile
	flagSurvivor             // see Task.survivor
	flagUnknown              // see Task.unknown
	flagHost                 // see Task.host
)

// A Task is one attempt. A nil Task stands for all programs outside tasks.
type Task struct {
	losses    *Losses
	attempt   AttemptID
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

var _ file.Author = (*Task)(nil)

// Begin follows the first attempt in a sandbox, or with host in a shim without one. handedOver says that the daemon
// which has served it before has stopped cleanly.
func (l *Losses) Begin(g *synth.Guest, host, handedOver bool) *Task {
	t := l.begin(IDOf(g.Attempt), g.Service, host, g.Adopted, handedOver)
	t.deadline.Store(int64(g.Lease))
	t.outlivesLease.Store(g.OutlivesLease)
	return t
}

// Next follows the attempt that takes the place of t.
func (t *Task) Next(id AttemptID) *Task { return t.losses.begin(id, t.service, t.host, false, false) }

// Finish notes that the attempt has ended.
func (t *Task) Finish() {
	t.retire()
	_ = t.update(func() { t.gone = true })
}

// SetLease says until when the attempt may run, as a time since boot. After a negative one it never may again.
func (t *Task) SetLease(deadline time.Duration) {
	t.deadline.Store(int64(deadline))
	if deadline < 0 {
		t.retire()
	}
}

// begin makes the Task of an attempt.
//
//  1. Take over the mark that an earlier daemon has left of it, if any.
//  2. For an adopted task, learn from that mark whether a daemon has crashed under it.
//  3. Write its mark. If it had descriptors that the crash has cost, end it.
func (l *Losses) begin(id AttemptID, service, host, adopted, handedOver bool) *Task {
	t := &Task{losses: l, attempt: id, service: service, host: host}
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
		t.carried = fragile
		if fragile {
			t.fragile++
		}
	})
	if fragile && !handedOver {
		t.End(LostDescriptor)
	}
	return t
}

// update makes a change and records it for the next daemon.
func (t *Task) update(change func()) (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change()
	if t.gone && t.deferred == 0 {
		t.losses.table.Load().Remove(t.slot)
		t.slot = 0
		t.losses.pages.forget(t.losses.table.Load(), func(id AttemptID) bool { return id == t.attempt })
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

// Replaced tells whether the task may run elsewhere by now.
func (t *Task) Replaced() bool { return t != nil && t.replaced.Load() }

// Survived tells that a daemon has crashed under the task, and that its descriptors had nothing to lose.
func (t *Task) Survived() bool { return t != nil && t.survivor }

// CheckSync comes before an fsync, which must fail if nobody knows what a crash has lost of the task's writes.
func (t *Task) CheckSync() error {
	if t != nil && t.unknown {
		t.End(LostUnknown)
	}
	_, err := t.Lease()
	return err
}

// CheckRead keeps a task from reading old bytes where it believes its own writes to be. A service is ended, since it
// might not sync the file for minutes. Any other task would only meet the same full disk again, without using a retry.
func (t *Task) CheckRead(ino file.Ino) error {
	if t == nil || !t.losses.has(ino, func(loss *fileLoss) bool { return loss.by == t.attempt && loss.unnoticed }) {
		return nil
	}
	if t.service {
		t.End(lostAndRead)
	}
	return dc.Errorf(dc.Internal, "read", ino.String(), "earlier writes of this task to the file were lost")
}

// ID names the attempt.
func (t *Task) ID() AttemptID {
	if t == nil {
		return AttemptID{}
	}
	return t.attempt
}

// End has the task killed and started again, as if its machine had died.
func (t *Task) End(reason string) {
	if t == nil {
		return
	}
	t.losses.noteEnding(t.attempt, reason, leaseclock.Now())
	if !t.over.Swap(true) {
		t.losses.log.Warn("a task is ended", "job", t.attempt.job, "task", t.attempt.index, "reason", reason)
		t.losses.kill(t.attempt.Work())
	}
}

// Park notes that this daemon serves the task no more. safe says that its open files have lost nothing.
func (t *Task) Park(safe bool) {
	if t != nil {
		t.retire()
		_ = t.update(func() { t.flags = flagParked | flagIf(!safe, flagUnsafe) }) // or it looks like a crash
	}
}

func (t *Task) retire() {
	t.over.Store(true)
	t.replaced.Store(true)
}

// Ended tells that the task is dead or being killed. Its shim kills it at its deadline, even if the daemon is paused.
func (t *Task) Ended() bool {
	if t == nil {
		return false
	}
	deadline := time.Duration(t.deadline.Load())
	return t.over.Load() || deadline != 0 && deadline <= leaseclock.Now() && !t.outlivesLease.Load()
}

// CountFragile counts the descriptors that would not outlive a crash, and whose loss the task might not notice.
func (t *Task) CountFragile(change int) error {
	if t == nil {
		return nil
	}
	return t.update(func() { t.fragile += change })
}

// Lease implements file.Author.
func (t *Task) Lease() (time.Duration, error) {
	left, err := t.bufferLease()
	if t != nil && t.over.Load() {
		return 0, errTaskOver
	}
	return left, err
}

// bufferLease is Lease for writes that were acknowledged. They are still published for a task that is being ended,
// since others may share their buffer.
func (t *Task) bufferLease() (left time.Duration, _ error) {
	if t == nil {
		return 0, nil
	}
	if deadline := t.deadline.Load(); deadline != 0 && !t.replaced.Load() {
		left = time.Duration(deadline) - leaseclock.Now()
		if left <= 0 && t.outlivesLease.Load() {
			return 0, synth.ErrNoLease
		} else if left <= 0 {
			t.End(lostLease)
			t.retire()
		}
	}
	if t.replaced.Load() {
		return 0, errTaskOver
	}
	return left, nil
}

// Defer implements file.Author.
func (t *Task) Defer() (settle func(lost bool), ok bool) {
	if t.countDeferred(1) != nil {
		_ = t.countDeferred(-1)
		return nil, false
	}
	return func(lost bool) {
		if lost {
			t.End(lostByWriteback)
		}
		_ = t.countDeferred(-1) // a mark too many is safe
	}, true
}

func (t *Task) countDeferred(change int) error {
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

// Defers tells whether write-back still holds changes of the task.
func (t *Task) Defers() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.deferred > 0
}

// Restarted implements file.Author.
func (t *Task) Restarted() time.Duration { return t.restarted }

// Tasks are the authors of writes that are committed together.
type Tasks []*Task

func (ts Tasks) Lease() (least time.Duration, _ error) {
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

func (ts Tasks) Defer() (func(lost bool), bool) {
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

func (ts Tasks) Restarted() time.Duration {
	first := ts[0].restarted
	for _, t := range ts {
		first = min(first, t.restarted)
	}
	return first
}
