package kernelcache

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/srv/dc/file"
)

const (
	KeptFor  = 100 * time.Millisecond // the time to live of a promise
	tickLag  = 20 * time.Millisecond  // the kernel rounds it up by two ticks at most
	wakeLag  = 400 * time.Millisecond // and counts it from when the caller wakes, which is taken to be within this
	KeptMost = KeptFor + tickLag + wakeLag
	shutRest = 10 * time.Second // a directory that was shut promises no names for so long
	knownFor = 10 * time.Minute // what the kernel has of an inode is remembered so long, while there is room
	shutLook = 2 * time.Millisecond
	maxKept  = 131_072 // inodes; beyond it nothing new is promised
	maxGuest = 16_384  // the same for a task, of which a node may have hundreds

	// From this minor version of the protocol on (Linux 5.10), a notification makes the kernel discard attributes that
	// are in flight.
	notifyMinor = 32
)

// Opcodes, from linux/fuse.h.
const (
	// The requests of a walk.
	opLookup   = 1
	opGetAttr  = 3
	opReadlink = 5
	opGetXattr = 22

	// Those that the kernel may send in the background.
	opRead    = 15
	opWrite   = 16
	opRelease = 18
)

// Leases tells for how long an answer holds, without asking anybody.
type Leases interface {
	Leased(ino file.Ino) (a file.Attr, left time.Duration)
	LeasedName(dir file.Ino, name string) (ino file.Ino, left time.Duration)
}

// A Notifier sends FUSE_NOTIFY_INVAL_INODE. With a negative offset it invalidates attributes and no pages.
type Notifier = func(node uint64, off, length int64) fuse.Status

// A Cache knows what the kernel may keep of one connection, and takes it back. See
// docs/design/mount.md#kernel-cache. mu is taken before the locks of datafs and its service, and nothing blocks under it.
type Cache struct {
	leases Leases
	// Set before the first request.
	limit     int       // of inodes; the listings may have twice as many names
	inherited bool      // an earlier daemon has served the connection, and its open directories are not known
	crashed   bool      // and one of those has not stopped cleanly
	openAt    time.Time // when the names that they let the kernel keep have expired

	sending sync.Mutex // held while the queue is sent, and taken before mu

	mu      sync.Mutex
	notify  Notifier // nil: nothing is promised
	inodes  map[file.Ino]*keptInode
	answers map[uint32]answer // by thread, the last, unless the kernel is known to have taken it in
	swept   time.Time
	queue   []file.Ino       // whose attributes are being taken back
	drops   []chan struct{}  // of listings, see dropLocked
	resumed map[file.Ino]int // handles of earlier daemons that may use the pages of a directory
	listed  int              // names in all listings

	long    *longEntries // nil: the connection has none
	unguard []*longName  // whose long attributes are being taken back
}

// A keptInode is an inode that the kernel was told of lately.
type keptInode struct {
	used      time.Time
	has       file.Attr  // what the kernel is known to have taken in
	promised  time.Time  // its attributes, last; zero once they are taken back
	cachedAt  time.Time  // the same, also after that
	disturbed time.Time  // when it last changed, or may have
	names     []keptName // where it was promised under a name
	created   keptName   // where this kernel has put it in the place of a cached absent name

	paged   uint64 // no page is older than this version, once the open at pagedAt has dropped them
	pagedAt time.Time

	// Of a directory.
	named    time.Time // when a name in it was last promised
	namesEnd time.Time // when those of them run out that the kernel has taken in
	lost     time.Time // when its lease last ended: names promised before rest on the leases of their inodes alone
	alone    time.Time // until when there may be names that rest on its lease alone
	shut     bool      // a name that the kernel keeps may be wrong
	shutAt   time.Time
	reopened time.Time // when it was last spared the rest after that
	version  uint64    // in the last answer
	shutFrom uint64    // its version when the end of leases shut it; 0 if something else did, or it has changed
	misses   int       // lookups of absent names since it last changed
	absent   *absentNames
	listing  *Listing
}

type keptName struct {
	dir file.Ino
	at  time.Time
}

// An answer is on its way into the kernel's cache.
type answer struct {
	attr file.Attr
	dir  file.Ino // in which it promises a name; 0: none
	kept bool     // it promises the attributes
	at   time.Time
}

// New makes the cache of a connection, which promises nothing until it is attached. guest says that it is a task's.
func New(leases Leases, guest bool) *Cache {
	k := &Cache{leases: leases, limit: maxKept, inodes: map[file.Ino]*keptInode{}, answers: map[uint32]answer{}}
	if guest {
		k.limit = maxGuest
	}
	return k
}

// inodeLocked gives what is known of ino; nil if too many are known.
func (k *Cache) inodeLocked(ino file.Ino, now time.Time) *keptInode {
	n := k.inodes[ino]
	if n == nil {
		if len(k.inodes) >= k.limit {
			return nil
		}
		n = &keptInode{}
		k.inodes[ino] = n
	}
	n.used = now
	return n
}

// sweepLocked forgets, once a second, what has no bearing any more.
func (k *Cache) sweepLocked(now time.Time) {
	if now.Sub(k.swept) < time.Second {
		return
	}
	k.swept = now
	maps.DeleteFunc(k.answers, func(_ uint32, a answer) bool { return now.Sub(a.at) > KeptMost })
	room := len(k.inodes) < k.limit/2
	for ino, n := range k.inodes {
		idle := now.Sub(n.used)
		if idle > shutRest {
			n.absent = nil
		}
		if idle > n.rememberedFor(room) && (n.listing == nil || n.listing.expiry == nil) {
			k.endListingLocked(n)
			delete(k.inodes, ino)
		}
	}
}

// rememberedFor is how long n is needed, or useful, after its last use.
func (n *keptInode) rememberedFor(room bool) time.Duration {
	switch {
	case room && n.has.Ino != 0:
		return knownFor
	case n.shutAt.IsZero() && n.paged == 0 && n.absent == nil:
		return 2 * KeptMost
	}
	return shutRest
}

// Heard notes a request: its thread has taken in the answer to the one before. Requests that the kernel sends in the background tell nothing.
func (k *Cache) Heard(h *fuse.InHeader) {
	switch h.Opcode {
	case opRead, opWrite, opRelease:
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.takenLocked(h.Pid)
	if k.long != nil {
		k.long.gates.heard(h.Pid, h.Opcode)
	}
}

func (k *Cache) takenLocked(thread uint32) {
	if l := k.long; l != nil && l.flights[thread] != nil {
		l.taken(thread, time.Now())
	}
	a, ok := k.answers[thread]
	if !ok {
		return
	}
	delete(k.answers, thread)
	if n := k.inodes[a.attr.Ino]; n != nil && a.at.After(n.disturbed) {
		n.has = a.attr
	}
	if d := k.inodes[a.dir]; d != nil {
		d.namesEnd = later(d.namesEnd, a.at.Add(min(time.Since(a.at), wakeLag)+KeptFor+tickLag))
	}
}

// inFlightLocked tells whether the kernel may still take in an answer that matches. A thread that has exited has
// taken in its last one.
func (k *Cache) inFlightLocked(matches func(answer) bool) (some bool) {
	for thread, a := range k.answers {
		switch {
		case !matches(a) || time.Since(a.at) > KeptMost:
		case unix.Kill(int(thread), 0) == unix.ESRCH:
			k.takenLocked(thread)
		default:
			some = true
		}
	}
	return some
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// answerLocked notes that a thread is answered with a. It gives nil if nothing may be promised. Threads of other pid namespaces are all 0, and cannot be told apart.
func (k *Cache) answerLocked(thread uint32, a file.Attr, now time.Time) *keptInode {
	if k.notify == nil || thread == 0 {
		return nil
	}
	k.takenLocked(thread)
	k.sweepLocked(now)
	k.answers[thread] = answer{attr: a, at: now}
	n := k.inodeLocked(a.Ino, now)
	if n != nil && !n.shut && n.shutFrom != 0 && a.Version != 0 {
		if n.shutFrom == a.Version && now.Sub(n.reopened) > shutRest { // no name has changed
			n.shutAt, n.reopened = time.Time{}, now
		}
		n.shutFrom = 0
	}
	if n != nil {
		n.version = a.Version
	}
	return n
}

// PromiseName gives the times to live of a name that a LOOKUP has found, and of its attributes. still is as for PromiseAttr.
func (k *Cache) PromiseName(thread uint32, dir file.Ino, name string, a file.Attr, still func(file.Ino) bool) (ofName, ofAttr time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := time.Now()
	n := k.answerLocked(thread, a, now)
	if n == nil {
		return 0, 0
	}
	d := k.inodeLocked(dir, now)
	if d == nil || now.Sub(d.shutAt) < shutRest {
		return 0, 0
	}
	if ino, left := k.leases.LeasedName(dir, name); ino != a.Ino || left < KeptMost {
		return 0, 0
	}
	n.names = slices.DeleteFunc(n.names, func(o keptName) bool { return now.Sub(o.at) > KeptMost })
	n.names = append(n.names, keptName{dir, now})
	d.named = now
	ofAttr = k.promiseLocked(n, a, still, now)
	k.answers[thread] = answer{attr: a, dir: dir, kept: ofAttr > 0, at: now}
	return KeptFor, ofAttr
}

// PromiseAttr gives the time to live of what a GETATTR has found. still, which is called under the lock, tells whether the leases are all that can change it.
func (k *Cache) PromiseAttr(thread uint32, a file.Attr, still func(file.Ino) bool) time.Duration {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := time.Now()
	ttl := k.promiseLocked(k.answerLocked(thread, a, now), a, still, now)
	if ttl > 0 {
		k.answers[thread] = answer{attr: a, kept: true, at: now}
	}
	return ttl
}

// Told notes an answer that has attributes and promises nothing.
func (k *Cache) Told(thread uint32, a file.Attr) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.answerLocked(thread, a, time.Now())
}

// standsFor tells whether a call whose answer a is discarded may go on with the attributes that the kernel has. Of a
// directory it uses them only to check permissions.
func standsFor(has, a file.Attr) bool {
	return has == a || a.IsDir() && has.Mode == a.Mode && has.UID == a.UID && has.GID == a.GID
}

// mayDiscard tells whether a notification, which discards answers in flight, leaves the kernel with what stands for a.
func (n *keptInode) mayDiscard(a file.Attr, now time.Time) bool {
	return n != nil && standsFor(n.has, a) && now.Sub(n.disturbed) >= KeptFor
}

func (k *Cache) promiseLocked(n *keptInode, a file.Attr, still func(file.Ino) bool, now time.Time) time.Duration {
	if !n.mayDiscard(a, now) || !still(a.Ino) {
		return 0
	}
	if a.IsDir() && (n.shut || n.absent.inDoubt() || now.Before(k.openAt) || k.compareListingLocked(n, a).isStale()) {
		return 0 // the next call must send a GETATTR
	}
	if a.IsDir() && k.isClosedLocked(a.Ino) {
		return 0
	}
	if leased, left := k.leases.Leased(a.Ino); leased != a || left < KeptMost {
		return 0
	}
	n.promised, n.cachedAt = now, now
	return KeptFor
}

// LastPromised tells when the kernel was last allowed to cache the attributes of ino, unless that is long ago.
func (k *Cache) LastPromised(ino file.Ino) time.Time {
	k.mu.Lock()
	defer k.mu.Unlock()
	if n := k.inodes[ino]; n != nil {
		return n.cachedAt
	}
	return time.Time{}
}

// Enter blocks while ino is a directory that is shut, for KeptMost at most.
func (k *Cache) Enter(ino file.Ino) {
	time.Sleep(time.Until(k.openAt))
	for {
		k.mu.Lock()
		d := k.inodes[ino]
		if d != nil && d.shut {
			k.inFlightLocked(func(a answer) bool { return a.dir == ino })
			d.shut = time.Now().Before(k.namesEndLocked(ino, d))
		}
		shut := d != nil && d.shut
		k.mu.Unlock()
		if !shut {
			return
		}
		time.Sleep(shutLook)
	}
}

// namesEndLocked is when the kernel keeps no name of a directory any more.
func (k *Cache) namesEndLocked(dir file.Ino, d *keptInode) time.Time {
	end := d.namesEnd
	for _, a := range k.answers {
		if a.dir == dir {
			end = later(end, a.at.Add(KeptMost))
		}
	}
	return end
}

// Moved notes that the kernel, which asked for it at began, is about to move a name to another directory, with what is left of its promise.
func (k *Cache) Moved(from, to file.Ino, began time.Time) {
	k.withdraw(func(now time.Time) {
		src := k.inodes[from]
		if from == to || src == nil || now.Sub(src.named) > KeptMost {
			return
		}
		dst := k.inodes[to]
		if dst == nil {
			dst = &keptInode{lost: now} // whether it was is not known
			k.inodes[to] = dst
		}
		end := k.namesEndLocked(from, src)
		dst.used, dst.named = now, later(dst.named, src.named)
		dst.namesEnd, dst.alone = later(dst.namesEnd, end), later(dst.alone, end)
		_, srcLeft := k.leases.Leased(from)
		_, dstLeft := k.leases.Leased(to)
		if min(srcLeft, dstLeft) < KeptMost || src.shut || now.Sub(src.lost) < KeptMost || dst.lost.After(began) {
			k.shutLocked(to, dst, now)
			dst.shutFrom, src.shutFrom = 0, 0
			src.shutAt = now // or each name that follows this one would shut it again
		}
	})
}

// stir takes back attributes and pages of a file that is about to change in ways that leases do not tell of.
func (k *Cache) stir(ino file.Ino) {
	k.withdraw(func(now time.Time) {
		k.loseLongLocked(ino)
		if n := k.inodes[ino]; n != nil {
			n.paged = 0
			k.disturbLocked(ino, n, now)
		}
	})
}

// loseLocked takes back what rests on the lease of an inode.
func (k *Cache) loseLocked(ino file.Ino, n *keptInode, now time.Time) {
	k.disturbLocked(ino, n, now)
	n.absent.doubtAll(now)
	if d := k.inodes[n.created.dir]; d != nil && now.Sub(n.created.at) < wakeLag {
		k.shutLocked(n.created.dir, d, now)
	}
	if n.lost = now; now.Before(n.alone) {
		k.shutLocked(ino, n, now)
	}
	for _, name := range n.names {
		switch d, end := k.inodes[name.dir], name.at.Add(KeptMost); {
		case d == nil || now.After(end):
		case d.lost.Before(name.at):
			d.alone = later(d.alone, end)
		default:
			k.shutLocked(name.dir, d, now)
		}
	}
	n.names = nil
}

func (k *Cache) shutLocked(dir file.Ino, d *keptInode, now time.Time) {
	d.shut, d.shutAt, d.used, d.shutFrom = true, now, now, d.version
	k.disturbLocked(dir, d, now)
}

// disturbLocked notes that an inode may change.
func (k *Cache) disturbLocked(ino file.Ino, n *keptInode, now time.Time) {
	k.invalidateLocked(ino, n, now)
	k.endListingLocked(n)
	n.has, n.disturbed, n.misses = file.Attr{}, now, 0
}
