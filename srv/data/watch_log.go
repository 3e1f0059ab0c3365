package data

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/storage/machine/data"
)

const (
	changeBytes  = 192  // what a change takes in memory, besides its paths
	pathDirBytes = 96   // what a directory of a path takes, besides its name
	changesRead  = 1024 // from the log at a time
)

// A loggedChange is never modified once it is in the log.
type loggedChange struct {
	data.Change
	time int64
}

func (c *loggedChange) sizeBytes() int {
	n := changeBytes
	for _, p := range []*data.ChangePath{&c.At, &c.From} {
		n += len(p.Name)
		for _, d := range p.Dirs {
			n += pathDirBytes + len(d.Name) + len(d.ACL)
		}
	}
	return n
}

// A changeLog has a group's recent changes, in the memory of its leader, while somebody asks for them. All watchers
// share it and keep their own positions (docs/design/watch.md).
type changeLog struct {
	work chan struct{} // it has been asked for, or has changes that are not ready

	mu      sync.Mutex
	id      uint64          // random; 0 while nothing is recorded
	changes []*loggedChange // from the position first on
	first   uint64
	ready   uint64 // the changes before this position may be shown
	bytes   int
	asked   time.Time
	grown   chan struct{} // closed when id or ready changes
}

func newChangeLog() *changeLog {
	return &changeLog{work: make(chan struct{}, 1), grown: make(chan struct{})}
}

func (l *changeLog) announceLocked() {
	close(l.grown)
	l.grown = make(chan struct{})
}

func (l *changeLog) start() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.id = rand.Uint64() | 1
	l.announceLocked()
}

// stopIfUnused ends the recording if nobody has asked for changeLogIdle.
func (l *changeLog) stopIfUnused() (stopped bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.asked) < changeLogIdle {
		return false
	}
	l.id, l.changes, l.first, l.ready, l.bytes = 0, nil, 0, 0, 0
	l.announceLocked()
	return true
}

// record runs on the apply path.
func (l *changeLog) record(changes data.Changes) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.id == 0 {
		return
	}
	now := time.Now().UnixNano()
	for _, c := range changes {
		logged := &loggedChange{c, now}
		l.changes, l.bytes = append(l.changes, logged), l.bytes+logged.sizeBytes()
	}
	l.trimLocked()
	chans.Wake(l.work)
}

func (l *changeLog) trimLocked() {
	for l.bytes > file.ChangeLogBytes {
		l.bytes -= l.changes[0].sizeBytes()
		l.changes[0] = nil
		l.changes, l.first = l.changes[1:], l.first+1
	}
	l.ready = max(l.ready, l.first)
}

func (l *changeLog) endLocked() uint64 { return l.first + uint64(len(l.changes)) }

func (l *changeLog) pageLocked(from, to uint64) []*loggedChange {
	return slices.Clone(l.changes[from-l.first : min(to, from+changesRead)-l.first])
}

// unready returns some changes that are not ready, and the position of the first.
func (l *changeLog) unready() ([]*loggedChange, uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.pageLocked(l.ready, l.endLocked()), l.ready
}

// publish replaces the changes from a position on with their completed forms, and makes them ready.
func (l *changeLog) publish(at uint64, page []*loggedChange) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range page {
		if at >= l.first {
			l.bytes += c.sizeBytes() - l.changes[at-l.first].sizeBytes()
			l.changes[at-l.first] = c
		}
		at++
	}
	l.ready = at
	l.trimLocked()
	l.announceLocked()
	if l.ready < l.endLocked() {
		chans.Wake(l.work)
	}
}

// A logPage is what a watcher finds at its position.
type logPage struct {
	id, end uint64 // of the log
	found   bool   // the log has the position
	changes []*loggedChange
	grown   <-chan struct{}
}

// read has the recording started if necessary. It does not block.
func (l *changeLog) read(id, at uint64) logPage {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.asked = time.Now(); l.id == 0 {
		chans.Wake(l.work)
	}
	p := logPage{id: l.id, end: l.endLocked(), grown: l.grown}
	if p.found = id == l.id && at >= l.first && at <= p.end; p.found && at < l.ready {
		p.changes = l.pageLocked(at, l.ready)
	}
	return p
}
