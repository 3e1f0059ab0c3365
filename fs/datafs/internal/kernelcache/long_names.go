package kernelcache

import (
	"maps"
	"slices"
	"time"

	"missingos/srv/dc/file"
)

// This file has the state of one connection's long entries. It does no I/O and reads no clock.
//
// Invariants, which long_names_test.go checks for every short order of events:
//
//  1. A name that the kernel may keep for long has a longName, and so a record for the next daemon.
//  2. Once its file has changed, its directory's gate is closed until the kernel has expired the name.
//  3. The attributes of a file that has changed or is open are not kept for long.
//
// An answer that its caller takes in later than wakeLag can break 2 and 3. They hold again once that is known.

// LongFor is the time to live of a long entry.
const LongFor = 5 * time.Minute

// A Place is a name in a directory.
type Place struct {
	Dir  file.Ino
	Name string
}

// A Slot identifies the record of a name. Zero is none.
type Slot uint32

// A Record is what the next daemon needs to withdraw a long entry.
type Record struct {
	Place
	Ino  file.Ino
	Slot Slot
}

type nameState uint8

const (
	held     nameState = iota // it is right, and its file is leased
	doubted                   // it must be expired
	expiring                  // the notification is under way
	expired                   // an answer that the kernel has not taken in may bring it back
)

// A longName is a name that the kernel may keep for LongFor.
type longName struct {
	Record
	state   nameState
	again   bool      // it was doubted anew while it was expiring
	attrs   bool      // the kernel may keep the file's attributes for as long
	opened  bool      // the file was opened after its attributes were last asked for
	flights int       // answers about it that the kernel is not known to have taken in
	taken   time.Time // when that was last found out
}

// A longDir has the long names of a directory.
type longDir struct {
	names  map[string]*longName
	doubts map[*longName]struct{} // doubted or expiring; with any, the directory's gate is closed
}

// A flight is an answer with a long time to live that the kernel is not known to have taken in.
type flight struct {
	request uint64
	at      time.Time
	of      []*longName // more than one after a rename
	named   bool        // it renews the name. Attributes alone are discarded if a notification overtakes them.
}

// longEffects is what longNames asks of its owner. No method blocks.
type longEffects interface {
	// withdrawAttrs has the file's attributes invalidated. changed says that the next ones may differ.
	withdrawAttrs(n *longName, changed bool)
	// closeGate has the directory's attributes invalidated, so that each path through it sends a GETATTR.
	closeGate(dir file.Ino)
	release(Slot)
}

// longNames are the long entries of a connection.
type longNames struct {
	do      longEffects
	dirs    map[file.Ino]*longDir
	files   map[file.Ino]*longName // those that are held
	closed  map[file.Ino]struct{}  // the directories with doubts
	flights map[uint32]*flight     // by thread
	moving  map[Place]int          // names that a request of this connection is removing or moving
	resting map[file.Ino]time.Time // directories that get no long names until then
	rests   time.Time              // the same for all
	count   int
}

func newLongNames(do longEffects) *longNames {
	return &longNames{
		do: do, dirs: map[file.Ino]*longDir{}, files: map[file.Ino]*longName{}, closed: map[file.Ino]struct{}{},
		flights: map[uint32]*flight{}, moving: map[Place]int{}, resting: map[file.Ino]time.Time{},
	}
}

func (l *longNames) at(p Place) *longName {
	if d := l.dirs[p.Dir]; d != nil {
		return d.names[p.Name]
	}
	return nil
}

func (l *longNames) isClosed(dir file.Ino) bool {
	_, closed := l.closed[dir]
	return closed
}

// mayPromise tells whether p may be promised as the name of ino, and whether that needs a new record.
func (l *longNames) mayPromise(p Place, ino file.Ino, now time.Time) (may, isNew bool) {
	if l.isClosed(p.Dir) || l.moving[p] > 0 || now.Before(l.resting[p.Dir]) || now.Before(l.rests) {
		return false, false
	}
	n := l.at(p)
	if n == nil {
		return l.files[ino] == nil, true
	}
	return n.state == held && n.Ino == ino, false
}

func (l *longNames) add(r Record) *longName {
	d := l.dirs[r.Dir]
	if d == nil {
		d = &longDir{names: map[string]*longName{}}
		l.dirs[r.Dir] = d
	}
	n := &longName{Record: r}
	d.names[r.Name] = n
	l.count++
	return n
}

// promiseName follows mayPromise. r has a slot if the name is new.
func (l *longNames) promiseName(r Record, thread uint32, request uint64, now time.Time) {
	n := l.at(r.Place)
	if n == nil {
		n = l.add(r)
		l.files[r.Ino] = n
	}
	n.flights++
	l.flights[thread] = &flight{request: request, at: now, of: []*longName{n}, named: true}
}

// promiseAttrs returns the name of a file that is not open, if its attributes may be kept for long. The first answer
// after an open is not: a file that is only ever opened would pay for their withdrawal each time.
func (l *longNames) promiseAttrs(ino file.Ino, thread uint32, request uint64, now time.Time) *longName {
	n := l.files[ino]
	if n == nil || l.moving[n.Place] > 0 {
		return nil
	}
	if n.opened {
		n.opened = false
		return nil
	}
	if n.attrs = true; l.flights[thread] == nil { // otherwise they go with the name
		n.flights++
		l.flights[thread] = &flight{request: request, at: now, of: []*longName{n}}
	}
	return n
}

// taken notes that the kernel has taken in the last answer to a thread, at the latest by now.
func (l *longNames) taken(thread uint32, now time.Time) {
	f := l.flights[thread]
	if f == nil {
		return
	}
	delete(l.flights, thread)
	for _, n := range f.of {
		n.flights--
		n.taken = now
		if n.state != held && f.named && now.Sub(f.at) >= KeptMost { // nobody has waited for it
			l.do.withdrawAttrs(n, true)
			l.doubt(n)
		} else if n.state == expired && n.flights == 0 {
			l.remove(n)
		}
	}
}

// open withdraws the long attributes of a file that has been opened.
func (l *longNames) open(ino file.Ino) {
	n := l.files[ino]
	if n == nil {
		return
	}
	if n.opened = true; n.attrs {
		n.attrs = false
		l.do.withdrawAttrs(n, false)
	}
}

// lose withdraws the entry of a file that may change.
func (l *longNames) lose(ino file.Ino) {
	if n := l.files[ino]; n != nil {
		l.doubt(n)
	}
}

func (l *longNames) loseAll() {
	for _, n := range l.files {
		l.doubt(n)
	}
}

// rest withdraws all entries, and allows no new ones for a while.
func (l *longNames) rest(now time.Time) {
	l.rests = now.Add(shutRest)
	l.loseAll()
}

// drain withdraws all entries of a directory, and gives it no new ones for a while.
func (l *longNames) drain(dir file.Ino, now time.Time) {
	d := l.dirs[dir]
	if d == nil {
		return
	}
	l.resting[dir] = now.Add(shutRest)
	for _, n := range d.names {
		if n.state == held {
			l.doubt(n)
		}
	}
}

func (l *longNames) doubt(n *longName) {
	if l.files[n.Ino] == n {
		delete(l.files, n.Ino)
	}
	if n.attrs {
		l.do.withdrawAttrs(n, true)
		n.attrs = false
	}
	if n.state == expiring {
		n.again = true
		return
	}
	n.state = doubted
	d := l.dirs[n.Dir]
	if len(d.doubts) == 0 {
		d.doubts, l.closed[n.Dir] = map[*longName]struct{}{}, struct{}{}
		l.do.closeGate(n.Dir)
	}
	d.doubts[n] = struct{}{}
}

// inherit doubts a name that an earlier daemon may have promised. attrs says that it may have left the attributes too.
func (l *longNames) inherit(r Record, attrs bool) {
	if attrs {
		l.do.withdrawAttrs(&longName{Record: r}, true)
	}
	if l.at(r.Place) != nil {
		l.do.release(r.Slot)
		return
	}
	l.doubt(l.add(r))
}

// beginMove comes before this connection removes or moves a name, and returns its entry, if it has one.
func (l *longNames) beginMove(from Place) *longName {
	l.moving[from]++
	return l.at(from)
}

// sendMove is lose for a file that such a request is about to change. If that concerns its long name, the gate stays
// open until endMove: the name cannot be expired before, since the caller has the directory locked.
func (l *longNames) sendMove(ino file.Ino, from []Place) {
	n := l.files[ino]
	if n == nil || !slices.Contains(from, n.Place) {
		l.lose(ino)
	} else if n.attrs {
		l.do.withdrawAttrs(n, true)
		n.attrs = false
	}
}

// moveTo doubts the place to which the kernel is about to move an entry. The caller of the rename has that directory
// locked, so the name is not expired before it is there.
func (l *longNames) moveTo(to Record, moved *longName) {
	n := l.at(to.Place)
	if n == nil {
		n = l.add(to)
	} else {
		l.do.release(to.Slot)
	}
	l.doubt(n)
	for _, f := range l.flights {
		for _, other := range f.of {
			if other == moved && f.named && n != moved {
				f.of = append(f.of, n)
				n.flights++
				break
			}
		}
	}
}

// endMove comes before the answer to that request, whatever its outcome.
func (l *longNames) endMove(from Place) {
	if n := l.at(from); n != nil && n.state == held {
		l.doubt(n)
	}
	if l.moving[from]--; l.moving[from] == 0 {
		delete(l.moving, from)
	}
}

// A batch has at most so many names, and bytes in them.
const batchNames, batchBytes = 256, 8192

// beginExpiry returns names of a directory that can be expired now. It leaves out those whose answer a notification
// could overtake, unless that answer is late.
func (l *longNames) beginExpiry(dir file.Ino, now time.Time) (batch []*longName) {
	if !l.isClosed(dir) {
		return nil
	}
	coming := map[*longName]bool{}
	for _, f := range l.flights {
		for _, n := range f.of {
			coming[n] = coming[n] || f.named && now.Sub(f.at) < KeptMost
		}
	}
	bytes := 0
	for n := range l.dirs[dir].doubts {
		if n.state != doubted || coming[n] {
			continue
		}
		if bytes += len(n.Name); len(batch) == batchNames || bytes > batchBytes {
			break
		}
		n.state = expiring
		batch = append(batch, n)
	}
	return batch
}

// endExpiry notes the outcome of the notifications for a batch.
func (l *longNames) endExpiry(batch []*longName, sent bool) {
	for _, n := range batch {
		if n.again || !sent {
			n.state, n.again = doubted, false
			continue
		}
		n.state = expired
		d := l.dirs[n.Dir]
		if delete(d.doubts, n); len(d.doubts) == 0 {
			d.doubts = nil
			delete(l.closed, n.Dir)
		}
		if n.flights == 0 {
			l.remove(n)
		}
	}
}

func (l *longNames) remove(n *longName) {
	d := l.dirs[n.Dir]
	if delete(d.names, n.Name); len(d.names) == 0 {
		delete(l.dirs, n.Dir)
	}
	l.count--
	l.do.release(n.Slot)
}

// sweep forgets the entries whose time to live is over.
func (l *longNames) sweep(now time.Time) {
	maps.DeleteFunc(l.resting, func(_ file.Ino, until time.Time) bool { return now.After(until) })
	for ino, n := range l.files {
		if n.flights == 0 && now.Sub(n.taken) > LongFor+tickLag {
			delete(l.files, ino)
			l.remove(n)
		}
	}
}
