package longlink

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/internal/caller"
	"missingos/fs/internal/notifier"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A Device is a FUSE connection that is being served.
type Device = interface {
	// Clone returns a new descriptor of it, which the caller closes.
	Clone() (int, error)
	// Serves tells whether the answer to a request has not been sent yet.
	Serves(request uint64) bool
	// OldestRequest is that of kernelcache.Link.
	OldestRequest(dir uint64, except []uint32) uint64
}

// A Link is the kernelcache.Link of a connection.
type Link struct {
	node   *Node
	key    uint64
	device Device

	attaching sync.Mutex
	attached  atomic.Pointer[attachment] // nil until the first promise

	mu   sync.Mutex
	runs map[uint32]run // of threads that were found running after their answer
}

// An attachment is a connection's place in one notifier.
type attachment struct {
	*notifier.Connection
	number uint64 // counts the link's attachments
}

type run struct {
	request uint64
	had     time.Duration // of processor time, after the answer was sent
	seen    time.Time
}

var _ kernelcache.Link = (*Link)(nil)

var errNoNotifier = errors.New("no notifier is running")

// attach returns the connection's place in a notifier that is ready, or nil.
func (l *Link) attach() *attachment {
	if a := l.attached.Load(); a != nil && a.Ready() {
		return a
	}
	l.attaching.Lock()
	defer l.attaching.Unlock()
	last := l.attached.Load()
	if last != nil && last.Ready() {
		return last
	}
	p := l.node.running()
	if p == nil {
		return nil
	}
	clone, err := l.device.Clone()
	if err != nil {
		return nil
	}
	defer unix.Close(clone)
	a := &attachment{}
	if a.Connection, err = p.Attach(clone); err != nil {
		return nil
	}
	if last != nil {
		a.number = last.number + 1
	}
	l.attached.Store(a)
	return a
}

// A Successor says whether another daemon will serve a connection.
type Successor int

// The answers to that.
const (
	NoSuccessor Successor = iota
	MaybeSuccessor
	SureSuccessor
)

// Close follows kernelcache.Cache.DetachLong, whose result it takes. If this daemon may be about to stop, the slots are
// not used again before it would have.
func (l *Link) Close(left []kernelcache.Slot, next Successor) {
	if a := l.attached.Swap(nil); a != nil {
		a.Detach()
	}
	if next == NoSuccessor {
		l.node.table.release(left...)
	} else if next == MaybeSuccessor && len(left) > 0 {
		time.AfterFunc(dc.JobRestartLease, func() { l.node.table.release(left...) })
	}
}

// LeaseOf implements kernelcache.Link.
func (l *Link) LeaseOf(ino file.Ino) file.Lease { return l.node.cfg.LeaseOf(ino) }

// Generation implements kernelcache.Link.
func (l *Link) Generation() (generation uint64, ready bool) {
	a := l.attached.Load()
	if a == nil {
		return 0, false
	}
	return l.node.cfg.Policy() + a.number, a.Ready() && l.node.cfg.Enabled() // the two numbers only grow
}

// Record implements kernelcache.Link.
func (l *Link) Record(p kernelcache.Place, ino file.Ino, forPromise bool) (kernelcache.Slot, error) {
	if forPromise && (!l.node.able || !l.node.cfg.Enabled() || l.attach() == nil) {
		return 0, errNoNotifier
	}
	return l.node.table.put(l.key, p, ino, forPromise)
}

// Release implements kernelcache.Link.
func (l *Link) Release(slot kernelcache.Slot) { l.node.table.release(slot) }

// Guard implements kernelcache.Link.
func (l *Link) Guard(slot kernelcache.Slot, ino file.Ino) {
	if a := l.attached.Load(); a != nil {
		a.Guard(uint32(slot), uint64(ino))
	}
}

// GuardAfter implements kernelcache.Link.
func (l *Link) GuardAfter(d time.Duration) {
	if a := l.attached.Load(); a != nil {
		a.GuardAfter(d)
	}
}

// Guarded implements kernelcache.Link.
func (l *Link) Guarded() time.Time {
	if a := l.attached.Load(); a != nil {
		return a.Guarded()
	}
	return time.Time{}
}

// Expire implements kernelcache.Link. Without a notifier the daemon sends the notifications itself, since all paths
// through the directory wait for them.
func (l *Link) Expire(dir file.Ino, names []string) kernelcache.Expiry {
	if a := l.attach(); a != nil {
		return a.Expire(uint64(dir), names)
	}
	if l.node.starting() {
		return failed{}
	}
	clone, err := l.device.Clone()
	if err != nil {
		return failed{}
	}
	return notifier.ExpireHere(clone, uint64(dir), names)
}

// failed is an expiry that has to be tried again.
type failed struct{}

func (failed) Done() <-chan bool {
	done := make(chan bool, 1)
	done <- false
	return done
}

func (failed) Blocked() bool { return false }

// HasTaken implements kernelcache.Link. An answer wakes its thread, which takes it in before it can sleep or stop, and
// needs only microseconds for that.
func (l *Link) HasTaken(thread uint32, request uint64) bool {
	if l.device.Serves(request) {
		return false
	}
	status := caller.StatusOf(thread)
	if status == nil {
		return unix.Kill(int(thread), 0) == unix.ESRCH
	}
	if status.Runnable() == caller.No && status.Uninterruptible() == caller.No {
		return true
	}
	had, known := caller.RunTime(thread)
	return known && l.hasRun(thread, run{request, had, time.Now()})
}

// hasRun tells whether a thread has had enough processor time since it was first found running.
func (l *Link) hasRun(thread uint32, now run) bool {
	const enough, forgetAfter = 10 * time.Millisecond, time.Minute
	l.mu.Lock()
	defer l.mu.Unlock()
	first, seen := l.runs[thread]
	if !seen || first.request != now.request {
		for other, r := range l.runs {
			if now.seen.Sub(r.seen) > forgetAfter {
				delete(l.runs, other)
			}
		}
		first = now
	}
	first.seen = now.seen
	l.runs[thread] = first
	return now.had-first.had >= enough
}

// CallOf implements kernelcache.Link.
func (l *Link) CallOf(thread uint32) kernelcache.Call {
	c := caller.CallOf(thread)
	call := kernelcache.Call{ID: c.String()}
	switch walked := caller.HasWalked(thread); {
	case c.OnlyWalks() || walked == caller.No:
		call.Kind = kernelcache.Walks
	case c.UsesNoName() || walked == caller.Yes:
		call.Kind = kernelcache.UsesNoName
	case c.ChangesName():
		call.Kind = kernelcache.ChangesName
	}
	return call
}

// OldestRequest implements kernelcache.Link.
func (l *Link) OldestRequest(dir file.Ino, except []uint32) uint64 {
	return l.device.OldestRequest(uint64(dir), except)
}
