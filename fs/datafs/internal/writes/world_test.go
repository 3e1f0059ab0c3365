package writes

import (
	"fmt"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A world is a leader and two nodes that follow the answers of their Files as a mount does. The file begins as one page
// of two zeros. Each write has one byte, whose value counts the writes, so a byte must never go down.
type world struct {
	versions []*file.Content
	changes  [][]file.Range // that led to each
	logless  bool           // the leader does not remember them
	nodes    [2]*node
	grants   uint64
	writes   []*written
	faults   int
	wrong    string
}

const pageBytes, atEnd = 2, -1

type written struct {
	by        *node
	off       int64
	value     byte
	published bool // its node has released its writer
	lost      bool
}

type node struct {
	*world
	File[string, int]
	claim   Claim
	cut     bool
	known   *file.Content
	counted int64 // the sum of all Effects.Growth

	flight, delayed *commit // one that the node waits for, and one that it has stopped waiting for
	attempt         *Attempt
	page            []byte // that the attempt has read
}

type commit struct {
	Batch
	condition file.Revision
	arrived   bool
	made      *file.Content // nil after a conflict
}

var (
	errOvertaken = dc.Errorf(dc.Stale, "", "", "overtaken")
	errTimeout   = dc.Errorf(dc.Unavailable, "", "", "no answer")
)

func newWorld(logless bool) *world {
	w := &world{logless: logless}
	w.addVersion(make([]byte, pageBytes), 1, nil)
	for i := range w.nodes {
		w.nodes[i] = &node{world: w}
		w.nodes[i].learn(w.present())
	}
	return w
}

func (w *world) failf(format string, args ...any) {
	if w.wrong == "" {
		w.wrong = fmt.Sprintf(format, args...)
	}
}

func (w *world) present() *file.Content { return w.versions[len(w.versions)-1] }

func (w *world) addVersion(data []byte, ctime int64, changes []file.Range) {
	a := file.Attr{Version: uint64(len(w.versions) + 1), Ctime: ctime, Size: int64(len(data))}
	w.versions = append(w.versions, &file.Content{Attr: a, Inline: data, To: file.MaxFileBytes})
	w.changes = append(w.changes, changes)
}

// wantNoOlder checks bytes against a version that they are to replace or hide.
func (w *world) wantNoOlder(what string, data, version []byte) {
	if data[0] < version[0] || data[1] < version[1] {
		w.failf("%s has %v in the place of %v", what, data, version)
	}
	for i := pageBytes; i < len(data); i++ {
		if slices.Contains(data[i+1:], data[i]) {
			w.failf("%s has an append twice: %v", what, data)
		}
	}
}

// arrive is the leader's part of a commit.
func (n *node) arrive(c *commit) {
	c.arrived = true
	n.recallOther()
	was := n.present()
	if c.condition.Version != 0 && !c.condition.SameBytes(was.Attr.Revision()) {
		return
	}
	data := slices.Concat(was.Inline, c.Tail)
	changes := []file.Range{{From: was.Attr.Size, To: int64(len(data))}}
	for _, r := range c.Runs {
		copy(data[r.Off:], r.Data)
		changes = append(changes, file.Range{From: r.Off, To: r.End()})
	}
	n.wantNoOlder("a commit", data, was.Inline)
	n.addVersion(data, c.Mtime, changes)
	c.made = n.present()
}

func (n *node) recallOther() {
	for _, other := range n.nodes {
		if other != n && other.claim.Grant != 0 {
			other.claim.Recalled = true
			other.flush()
			other.claim = Claim{}
		}
	}
}

func (n *node) learn(c *file.Content) {
	if n.known == nil || c.Attr.Version >= n.known.Attr.Version {
		n.known = c
		n.Saw(&c.Attr)
	}
}

func (n *node) apply(e Effects[string]) {
	if n.counted += e.Growth; n.counted != n.Bytes() || (n.counted > 0) != (len(n.Writers()) > 0) {
		n.failf("%d bytes are counted of %d, with %d writers", n.counted, n.Bytes(), len(n.Writers()))
	}
	if e.Dropped != nil && n.faults == 0 {
		n.failf("writes are dropped without a fault")
	}
	for _, w := range n.writes {
		if w.by == n && !w.published {
			w.lost, w.published = w.lost || len(e.Lost) > 0, len(e.Released) > 0
		}
		if w.published && !w.lost && !w.isIn(n.present().Inline) {
			n.failf("write %d counts as published, but the file is %v", w.value, n.present().Inline)
		}
	}
}

func (w *written) isIn(data []byte) bool {
	if w.off == atEnd {
		return slices.Contains(data[pageBytes:], w.value)
	}
	return data[w.off] >= w.value
}

// takeTurn waits for the commit that is under way.
func (n *node) takeTurn() {
	if n.flight != nil {
		n.answer()
	}
}

func (n *node) check() {
	n.learn(n.present())
	k := n.Check(n.claim, &n.known.Attr)
	overtaken, _ := k.OvertakenIn(n.known, nil)
	if after, upTo, matter := k.Versions(); matter && !n.logless {
		overtaken = k.OvertakenBy(slices.Concat(n.changes[after:upTo]...))
	}
	if !overtaken {
		n.Passed(k, n.known)
		return
	}
	if n.apply(n.Refused(errOvertaken)); !n.hasWritten(n.nodes[0]) || !n.hasWritten(n.nodes[1]) {
		n.failf("the only writer is overtaken")
	}
}

func (w *world) hasWritten(n *node) bool {
	return slices.ContainsFunc(w.writes, func(x *written) bool { return x.by == n })
}

func (n *node) getOrdered() {
	for !n.Ordered(n.claim) {
		if n.takeTurn(); n.claim.Grant == 0 {
			n.recallOther()
			n.grants++
			n.claim = Claim{Grant: n.grants}
		}
		n.check()
	}
}

func (n *node) begin(a *Attempt) {
	_ = n.Report(dc.Fence{})
	if !n.MayBuffer(n.claim) {
		if !n.cut {
			n.getOrdered()
		}
		n.Asked(!n.cut)
	}
	n.Begin(a, n.claim)
}

// finish offers before, followed by a new byte at off.
func (n *node) finish(a *Attempt, off int64, before []byte) Verdict {
	value := byte(len(n.writes) + 1)
	w := Write[string, int]{
		Epoch: n.Epoch(), Off: off - int64(len(before)), Append: off == atEnd, Data: append(before, value),
		At: time.Unix(int64(value), 0),
	}
	n.End(a)
	verdict, effects := n.Take(a, &w, n.claim, n.known)
	if verdict == Taken || verdict == Grown {
		n.writes = append(n.writes, &written{by: n, off: off, value: value})
		n.apply(effects)
	}
	return verdict
}

func (n *node) write(off int64) {
	for a := new(Attempt); ; {
		n.begin(a)
		switch verdict := n.finish(a, off, nil); {
		case verdict == PublishFirst && !n.cut:
			n.flush()
		case verdict != Repeat:
			return
		}
	}
}

// view gives what a read shows of the version that is known, or nil if there is an obstacle.
func (n *node) view() []byte {
	a, claim := &n.known.Attr, func() Claim { return n.claim }
	if n.BeforeView(a, claim) != None {
		return nil
	}
	v := n.View(a.Size, 0, file.MaxFileBytes)
	data := make([]byte, v.Size)
	copy(data, n.known.Inline)
	v.Overlay(0, data)
	n.wantNoOlder("a read", data, n.known.Inline)
	for _, w := range n.writes {
		if w.by == n && !w.lost && !w.isIn(data) {
			n.failf("a read of %v lacks the node's write %d", data, w.value)
		}
	}
	if size := n.Attr(*a).Size; size != v.Size || n.BeforeAttr(a, claim) != None {
		n.failf("stat has the size %d or an obstacle, and a read has %v", size, data)
	}
	return data
}

func (n *node) read() []byte {
	if n.learn(n.present()); n.view() == nil {
		if n.takeTurn(); n.view() == nil {
			n.check()
		}
	}
	data := n.view()
	if data == nil {
		n.failf("an obstacle stays")
		return n.known.Inline
	}
	return data
}

func (n *node) send() {
	if n.Forfeited() {
		n.apply(n.Drop(errOvertaken))
	}
	n.Seal(false)
	if b, _ := n.Next(); len(b.Tail) > 0 {
		n.flight = &commit{Batch: b}
		return
	}
	if n.Bytes() > 0 {
		n.getOrdered()
	}
	if b, ok := n.Next(); ok {
		b.Runs = slices.Clone(b.Runs) // as a request has them
		n.flight = &commit{Batch: b, condition: n.Send(n.claim, b.Mtime)}
	}
}

func (n *node) answer() {
	c := n.flight
	if !c.arrived {
		n.arrive(c)
	}
	if n.flight = nil; c.made == nil {
		n.learn(n.present())
		return
	}
	n.learn(c.made)
	n.apply(n.Committed(c.Batch, &c.made.Attr, c.made))
}

func (n *node) timeOut() {
	c := n.flight
	if n.flight, n.faults = nil, n.faults+1; !c.arrived {
		n.delayed = c
	}
	if len(c.Tail) > 0 {
		n.apply(n.Unanswered(errTimeout, errTimeout))
	}
	n.Failed(errTimeout)
}

func (n *node) flush() {
	const enough = 5
	for range enough {
		if n.takeTurn(); n.Bytes() == 0 && !n.Forfeited() {
			return
		}
		n.send()
	}
	n.failf("a flush does not end")
}
