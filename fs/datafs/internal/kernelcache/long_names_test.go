package kernelcache

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"missingos/srv/dc/file"
)

var modelPlaces = [2]Place{{Dir: 100, Name: "a"}, {Dir: 101, Name: "b"}}

// A modelEntry is a name in the kernel. A rename moves it, with its time to live.
type modelEntry struct {
	ino  file.Ino
	long bool
}

// A modelAnswer is the answer to a LOOKUP that holds no lock.
type modelAnswer struct {
	entry       *modelEntry
	attrs       bool // long ones, which no notification has overtaken
	woken, late bool
}

// A nameWorld has two places, the files in them, a kernel with two threads, and the daemon's longNames.
type nameWorld struct {
	l    *longNames
	now  time.Time
	last file.Ino

	truth   [2]file.Ino
	entries [2]*modelEntry
	attrs   map[file.Ino]bool // the kernel keeps them for long
	unfit   map[file.Ino]bool // since they were promised, the file has changed or been opened
	open    map[file.Ino]bool
	answers [2]*modelAnswer

	renaming bool // the kernel holds the locks of both directories
	sent     bool // the rename, after which its files are not leased
	move     longMove
	batch    [2][]*longName
	notified [2]bool
	records  map[Slot]Record
	misuse   string
}

func newNameWorld() *nameWorld {
	w := &nameWorld{
		now: time.Unix(1, 0), last: 1, truth: [2]file.Ino{1, 0}, records: map[Slot]Record{},
		attrs: map[file.Ino]bool{}, unfit: map[file.Ino]bool{}, open: map[file.Ino]bool{},
	}
	w.l = newLongNames(w)
	return w
}

func (w *nameWorld) withdrawAttrs(n *longName, _ bool) { w.invalidate(n.Ino) }
func (w *nameWorld) closeGate(file.Ino)                {}

func (w *nameWorld) invalidate(ino file.Ino) {
	delete(w.attrs, ino)
	for _, a := range w.answers {
		if a != nil && a.entry.ino == ino {
			a.attrs = false
		}
	}
}

func (w *nameWorld) release(slot Slot) {
	if _, used := w.records[slot]; !used {
		w.misuse = "a slot is released twice"
	}
	delete(w.records, slot)
}

func (w *nameWorld) record(p Place, ino file.Ino) Record {
	r := Record{Place: p, Ino: ino, Slot: 1}
	for w.records[r.Slot].Slot != 0 {
		r.Slot++
	}
	w.records[r.Slot] = r
	return r
}

func (w *nameWorld) lookUp(thread, place int) bool {
	ino := w.truth[place]
	may, isNew := w.l.mayPromise(modelPlaces[place], ino, w.now)
	e := w.entries[place]
	fresh := e == nil || e.ino != ino
	if ino == 0 || !may || w.answers[thread] != nil || fresh && w.renaming {
		return false
	}
	if fresh {
		e = &modelEntry{ino: ino}
		w.entries[place] = e
	}
	r := Record{Place: modelPlaces[place], Ino: ino}
	if isNew {
		r = w.record(r.Place, ino)
	}
	w.l.promiseName(r, uint32(thread+1), 1, w.now)
	a := &modelAnswer{entry: e, attrs: !w.open[ino] && w.l.promiseAttrs(ino, uint32(thread+1), 1, w.now) != nil}
	if w.answers[thread] = a; a.attrs && !w.attrs[ino] {
		delete(w.unfit, ino)
	}
	return true
}

func (w *nameWorld) wake(thread int) bool {
	a := w.answers[thread]
	if a == nil || a.woken {
		return false
	}
	if a.woken, a.entry.long = true, true; a.attrs {
		w.attrs[a.entry.ino] = true
	}
	return true
}

func (w *nameWorld) hear(thread int) bool {
	if a := w.answers[thread]; a == nil || !a.woken {
		return false
	}
	w.answers[thread] = nil
	w.l.taken(uint32(thread+1), w.now)
	return true
}

func (w *nameWorld) change(ino file.Ino) {
	w.unfit[ino] = true
	w.l.lose(ino)
}

func (w *nameWorld) replace(place int) bool {
	if w.last == 3 {
		return false
	}
	w.change(w.truth[place])
	w.last++
	w.truth[place] = w.last
	return true
}

func (w *nameWorld) beginRename() bool {
	if w.renaming || w.entries[0] == nil {
		return false
	}
	w.renaming = true
	moved := w.l.beginMove(modelPlaces[0])
	if w.l.beginMove(modelPlaces[1]); moved != nil {
		w.move = longMove{moved, w.record(modelPlaces[1], moved.Ino)}
	}
	return true
}

func (w *nameWorld) sendRename() bool {
	if !w.renaming || w.sent {
		return false
	}
	w.sent = true
	for _, ino := range w.truth {
		w.unfit[ino] = true
		w.l.sendMove(ino, modelPlaces[:])
	}
	return true
}

func (w *nameWorld) endRename() bool {
	if !w.sent {
		return false
	}
	if w.move.moved != nil {
		w.l.moveTo(w.move.to, w.move.moved)
	}
	w.l.endMove(modelPlaces[0])
	w.l.endMove(modelPlaces[1])
	if w.truth[0] != 0 { // whichever file has the name by now
		w.truth, w.entries = [2]file.Ino{0, w.truth[0]}, [2]*modelEntry{nil, w.entries[0]}
	}
	w.renaming, w.sent, w.move = false, false, longMove{}
	return true
}

// expire takes the next of the three steps of an expiry.
func (w *nameWorld) expire(place int) bool {
	switch {
	case w.batch[place] == nil:
		w.batch[place] = w.l.beginExpiry(modelPlaces[place].Dir, w.now)
		return w.batch[place] != nil
	case w.notified[place]:
		w.l.endExpiry(w.batch[place], true)
		w.batch[place], w.notified[place] = nil, false
	case w.renaming:
		return false
	default:
		if w.notified[place] = true; w.entries[place] != nil {
			w.entries[place].long = false
		}
	}
	return true
}

func (w *nameWorld) pass(d time.Duration) bool {
	w.now = w.now.Add(d)
	for _, a := range w.answers {
		if a != nil {
			a.late = a.late || !a.woken
		}
	}
	if d > LongFor {
		clear(w.attrs)
		for _, e := range w.entries {
			if e != nil {
				e.long = false
			}
		}
	}
	w.l.sweep(w.now)
	return true
}

// crash starts the next daemon. It begins later than the last answers are taken in.
func (w *nameWorld) crash() bool {
	for thread := range w.answers {
		w.wake(thread)
	}
	w.answers, w.batch, w.notified, w.renaming = [2]*modelAnswer{}, [2][]*longName{}, [2]bool{}, false
	w.sent, w.move = false, longMove{}
	w.l = newLongNames(w)
	for _, slot := range slices.Sorted(maps.Keys(w.records)) {
		w.l.inherit(w.records[slot], true)
	}
	return true
}

func (w *nameWorld) fault() string {
	for i, e := range w.entries {
		if e == nil || !e.long {
			continue
		}
		p, n := modelPlaces[i], w.l.at(modelPlaces[i])
		late := slices.ContainsFunc(w.answers[:], func(a *modelAnswer) bool { return a != nil && a.entry == e && a.late })
		switch {
		case n == nil || w.records[n.Slot].Place != p:
			return "a long name has no record"
		case e.ino != w.truth[i] && !w.l.isClosed(p.Dir) && !late:
			return "a wrong name lies behind an open gate"
		case n.state != held && !w.l.isClosed(p.Dir) && !late:
			return "a name that rests on no lease lies behind an open gate"
		}
	}
	for ino := range w.attrs {
		if w.unfit[ino] || w.l.files[ino] == nil {
			return "attributes have not been withdrawn"
		}
	}
	if len(w.records) != w.l.count+int(min(w.move.to.Slot, 1)) {
		return "a slot is lost"
	}
	return w.misuse
}

func (w *nameWorld) state() string {
	var b strings.Builder
	fmt.Fprint(&b, w.last, w.truth, w.attrs, w.unfit, w.open, w.renaming, w.sent, w.move.to.Ino, w.notified)
	for i, p := range modelPlaces {
		fmt.Fprint(&b, w.entries[i], len(w.batch[i]), w.now.Before(w.l.resting[p.Dir]))
		if n := w.l.at(p); n != nil {
			fmt.Fprint(&b, n.Ino, n.state, n.again, n.attrs, n.opened, n.flights)
		}
	}
	for thread, a := range w.answers {
		if b.WriteByte('|'); a != nil {
			f := w.l.flights[uint32(thread+1)]
			fmt.Fprint(&b, slices.Index(w.entries[:], a.entry), a.entry.ino, a.attrs, a.woken, a.late)
			fmt.Fprint(&b, w.now.Sub(f.at) >= KeptMost, len(f.of))
		}
	}
	return b.String()
}

func TestLongNamesInEveryShortOrder(t *testing.T) {
	events := []event[*nameWorld]{
		{"a rename begins", (*nameWorld).beginRename},
		{"it is sent", (*nameWorld).sendRename},
		{"it ends", (*nameWorld).endRename},
		{"the first file is written", func(w *nameWorld) bool { w.change(1); return true }},
		{"it is opened or closed", func(w *nameWorld) bool {
			if w.open[1] = !w.open[1]; w.open[1] {
				w.unfit[1] = true
				w.l.open(1)
			}
			return true
		}},
		{"the lease lapses", func(w *nameWorld) bool { w.l.loseAll(); return true }},
		{"a is drained", func(w *nameWorld) bool { w.l.drain(modelPlaces[0].Dir, w.now); return true }},
		{"a moment passes", func(w *nameWorld) bool { return w.pass(KeptMost) }},
		{"minutes pass", func(w *nameWorld) bool { return w.pass(2 * LongFor) }},
		{"the daemon is killed", (*nameWorld).crash},
	}
	for i, p := range modelPlaces {
		events = append(events, []event[*nameWorld]{
			{"thread 1 looks up " + p.Name, func(w *nameWorld) bool { return w.lookUp(0, i) }},
			{"thread 2 looks up " + p.Name, func(w *nameWorld) bool { return w.lookUp(1, i) }},
			{fmt.Sprint("thread ", i+1, " wakes"), func(w *nameWorld) bool { return w.wake(i) }},
			{fmt.Sprint("thread ", i+1, " is heard"), func(w *nameWorld) bool { return w.hear(i) }},
			{"another node replaces " + p.Name, func(w *nameWorld) bool { return w.replace(i) }},
			{"a step of the expiry of " + p.Name, func(w *nameWorld) bool { return w.expire(i) }},
		}...)
	}
	t.Log(exploreOrders(t, 8, newNameWorld, events), "states")
}
