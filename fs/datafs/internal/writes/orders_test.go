package writes

import (
	"fmt"
	"strings"
	"testing"

	"missingos/srv/dc/file"
)

// An event is something that can happen next on a node.
type event struct {
	possible func(*node) bool
	happen   func(*node)
}

func always(*node) bool { return true }

func isBehind(n *node) bool { return n.known != n.present() }

func (c *commit) travels() bool { return c != nil && !c.arrived }

func (n *node) loseClaim() { n.claim, n.faults = Claim{}, n.faults+1 }

var events = map[string]event{
	"write0": {always, func(n *node) { n.write(0) }},
	"write1": {always, func(n *node) { n.write(1) }},
	"append": {always, func(n *node) { n.write(atEnd) }},
	// A store to byte 1 of a mapped page is written back in two steps.
	"merge": {func(n *node) bool { return n.attempt == nil }, func(n *node) {
		n.attempt = &Attempt{Reads: file.Range{To: pageBytes}, Pages: true}
		n.begin(n.attempt)
		n.page = n.read()
	}},
	"store": {func(n *node) bool { return n.attempt != nil }, func(n *node) {
		n.finish(n.attempt, 1, n.page[:1:1])
		n.attempt = nil
	}},
	"hear":    {isBehind, func(n *node) { n.learn(n.present()) }},
	"read":    {func(n *node) bool { return isBehind(n) || n.view() == nil }, func(n *node) { n.read() }},
	"flush":   {func(n *node) bool { return !n.cut && n.Bytes() > 0 }, (*node).flush},
	"send":    {func(n *node) bool { return !n.cut && n.flight == nil && n.Bytes() > 0 }, (*node).send},
	"arrive":  {func(n *node) bool { return n.flight.travels() }, func(n *node) { n.arrive(n.flight) }},
	"answer":  {func(n *node) bool { return n.flight != nil }, (*node).answer},
	"timeout": {func(n *node) bool { return n.flight != nil }, (*node).timeOut},
	"late":    {func(n *node) bool { return n.delayed.travels() }, func(n *node) { n.arrive(n.delayed) }},
	"lose":    {func(n *node) bool { return n.claim.Grant != 0 }, (*node).loseClaim},
	// No leader grants the claim any more, or one does again.
	"cut": {always, func(n *node) { n.cut, n.claim, n.faults = !n.cut, Claim{}, n.faults+1 }},
	"forfeit": {func(n *node) bool { return n.Bytes() > 0 && !n.Forfeited() }, func(n *node) {
		n.Forfeit()
		n.faults++
	}},
	// A change without a batch or a condition, which leaves the bytes alone.
	"change": {func(n *node) bool { return n.flight == nil && n.Bytes() > 0 && n.Failure() == nil }, func(n *node) {
		n.arrive(&commit{Batch: Batch{Mtime: int64(len(n.versions) + 1)}})
		n.learn(n.present())
		n.Changed(&n.known.Attr, n.known)
	}},
}

type step struct {
	event
	name string
	node int
}

func (s step) String() string { return fmt.Sprintf("%c:%s", 'A'+s.node, s.name) }

// explore runs an order and all that continue it, and counts them. Each ends with both nodes publishing.
func explore(t *testing.T, logless bool, steps, order []step, length int) (orders int) {
	w := newWorld(logless)
	for _, s := range order {
		s.happen(w.nodes[s.node])
	}
	var next []step
	for _, s := range steps {
		if len(order) < length && s.possible(w.nodes[s.node]) {
			next = append(next, s)
		}
	}
	for _, n := range w.nodes {
		n.view()
	}
	for _, n := range w.nodes {
		n.flush()
		n.read()
	}
	if w.wrong != "" {
		t.Fatalf("after %v: %s", order, w.wrong)
	}
	for _, s := range next {
		orders += explore(t, logless, steps, append(order, s), length)
	}
	return orders + 1
}

func TestEveryShortOrderOfEventsOnTwoNodes(t *testing.T) {
	const commits = " send arrive answer timeout late "
	const all = "write0 write1 append merge store hear read flush lose cut forfeit change" + commits
	for name, tt := range map[string]struct {
		a, b    string
		length  int
		logless bool
	}{
		"all events":      {all, all, 5, false},
		"one writer":      {"write0 lose read" + commits, "", 10, false},
		"delayed commits": {"write0 lose hear" + commits, "write0 lose flush", 8, false},
		"appends":         {"append hear" + commits, "append flush", 8, false},
		"pages":           {"merge store write1 cut read", "write0 flush", 8, false},
		"without a log":   {"write0 cut read send timeout late", "write0 write1 flush", 7, true},
	} {
		t.Run(name, func(t *testing.T) {
			var steps []step
			for node, names := range []string{tt.a, tt.b} {
				for name := range strings.FieldsSeq(names) {
					steps = append(steps, step{events[name], name, node})
				}
			}
			t.Logf("%d orders", explore(t, tt.logless, steps, nil, tt.length))
		})
	}
}
