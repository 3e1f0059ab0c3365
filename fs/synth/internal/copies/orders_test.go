package copies

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// An event is something that a process can do next, or that happens to the world.
type event struct {
	possible func(*process) bool
	happen   func(*process)
}

func always(*process) bool { return true }

func isIdle(p *process) bool { return p.answer == nil }

func holds(p *process) bool { return isIdle(p) && p.user != nil }

var events = map[string]event{
	"open":   {func(p *process) bool { return isIdle(p) && p.user == nil }, (*process).open},
	"close":  {holds, (*process).close},
	"read":   {holds, (*process).read},
	"ask":    {isIdle, (*process).beginStat},
	"hear":   {func(p *process) bool { return !isIdle(p) }, (*process).endStat},
	"stat":   {isIdle, func(p *process) { p.beginStat(); p.endStat() }},
	"begin":  {func(p *process) bool { return holds(p) && p.got == "" }, (*process).beginCopy},
	"end":    {func(p *process) bool { return holds(p) && p.got != "" }, (*process).endCopy},
	"change": {always, func(p *process) { p.version++ }},
	"share":  {always, func(p *process) { p.oneInode = true }},
	"hide":   {always, func(p *process) { p.blind = true }},
	// The package takes a thread to have applied its answer after a second.
	"sleep": {func(p *process) bool {
		for _, other := range p.processes {
			if !isIdle(other) {
				return false
			}
		}
		return true
	}, func(p *process) { p.now = p.now.Add(FirstReadWait + time.Second) }},
}

type step struct {
	event
	name    string
	process int
}

func (s step) String() string { return fmt.Sprintf("%c:%s", 'A'+s.process, s.name) }

// parse reads steps such as "A:open,close B:stat".
func parse(text string) (steps []step) {
	for word := range strings.FieldsSeq(text) {
		for name := range strings.SplitSeq(word[2:], ",") {
			steps = append(steps, step{events[name], name, int(word[0] - 'A')})
		}
	}
	return steps
}

// explore runs an order and all that continue it, and counts them. Each ends with a stat and a copy by every holder.
func explore(t *testing.T, steps, order []step, more int) (orders int) {
	w := newWorld(3)
	for _, s := range order {
		s.happen(w.processes[s.process])
		w.checkPages()
	}
	var next []step
	for _, s := range steps {
		if more > 0 && s.possible(w.processes[s.process]) {
			next = append(next, s)
		}
	}
	w.finish()
	if w.wrong != "" {
		t.Fatalf("after %v: %s", order, w.wrong)
	}
	for _, s := range next {
		orders += explore(t, steps, append(order, s), more-1)
	}
	return orders + 1
}

func (w *world) finish() {
	for _, p := range w.processes {
		if !isIdle(p) {
			p.endStat()
		}
	}
	for _, p := range w.processes {
		if p.user == nil {
			continue
		}
		if p.got != "" {
			p.endCopy()
		}
		p.beginStat()
		p.endStat()
		p.beginCopy()
		if p.got != "" {
			p.endCopy()
		}
		w.checkPages()
	}
	for _, p := range w.processes {
		if p.user != nil {
			p.close()
		}
	}
	for _, k := range w.inodes {
		if k.copy != nil || k.left != nil || len(k.users)+len(k.unused)+k.unread+k.writers > 0 {
			w.failf("an inode that nobody has open still has a copy or users")
		}
	}
}

func TestEveryShortOrderOfEvents(t *testing.T) {
	const all = "open,close,read,ask,hear,begin,end"
	for name, tt := range map[string]struct {
		start, steps string
		length       int
	}{
		"all events":       {"", "A:" + all + " B:" + all + " C:ask,hear,change,sleep", 6},
		"one holder":       {"A:open", "A:stat,read,begin,end C:ask,hear,change,sleep", 6},
		"two holders":      {"A:open,begin B:open,begin", "A:" + all + " B:ask,hear,begin,end C:change,sleep", 5},
		"a hidden holder":  {"A:open,begin,end B:open C:sleep", "A:stat,begin,end B:stat,begin,end C:change", 7},
		"overlapping stat": {"A:open,begin B:open C:change", "A:ask,hear,begin B:ask,hear C:ask,hear,change", 7},
		"an inode apart":   {"B:open,begin C:change A:open", "A:stat,read,begin,end B:stat,close C:change,sleep", 6},
		"opened together":  {"A:open B:open", "A:stat,begin,end B:stat,begin,end,close C:change,sleep", 7},

		"shared": {"C:share A:open,begin B:open,begin", "A:" + all + " B:ask,hear,begin,end C:change,sleep", 5},
		"hidden": {"C:share A:open,begin,end B:open C:sleep", "A:stat,begin,end B:stat,begin,end C:change", 7},
		"racing": {"C:share A:open,begin B:open C:change", "A:ask,hear,begin B:ask,hear C:ask,hear,change", 7},
		"blind":  {"C:share,hide A:open,begin B:open", "A:stat,begin,end B:ask,hear,begin,end C:change", 7},
	} {
		t.Run(name, func(t *testing.T) {
			t.Logf("%d orders", explore(t, parse(tt.steps), parse(tt.start), tt.length))
		})
	}
}

func TestARenewalWaitsForACopyThatHasJustBeenRead(t *testing.T) {
	w := newWorld(2)
	a, b := w.processes[0], w.processes[1]
	a.open()
	b.open()
	b.beginCopy()
	b.endCopy()
	w.version++
	for _, quiet := range []time.Duration{0, pause - 1, pause} {
		q := Question{Request: Request{Thread: a.thread, At: w.now.Add(quiet)}, Stamp: w.stamp(), ByName: true}
		actions, wait := w.usual.Renew(q, Process{Threads: []uint32{a.thread}}, pause)
		if want := quiet < pause; wait != want || actions.DropPages == want {
			t.Errorf("after %v: got %+v and wait = %v, want wait = %v", quiet, actions, wait, want)
		}
	}
}

func TestTheFirstFstatOfADescriptorEndsNoCopyOfItsProcess(t *testing.T) {
	w := newWorld(2)
	a, b := w.processes[0], w.processes[1]
	w.oneInode = true
	a.open()
	a.beginCopy()
	w.now = w.now.Add(time.Minute)
	b.open()
	w.version++
	_, q := b.getAttr(b.inode)
	actions, wait := w.usual.Renew(q, Process{Threads: []uint32{a.thread, b.thread}}, 0)
	if actions.DropPages || wait {
		t.Errorf("got %+v and wait = %v, want nothing", actions, wait)
	}
}

func TestAContentOfOneReaderIsNotBegunBesideAnother(t *testing.T) {
	for _, public := range []bool{false, true} {
		w := newWorld(1)
		a := w.processes[0]
		a.open()
		w.usual.Open(Request{Thread: 9, UID: 1000, At: w.now}, Mode{})
		a.user.BeginCopy(w.now, Version{Content: []byte(w.value()), Before: w.stamp(), Public: public})
		if _, refusal := a.user.Pages(a.request(), 0, 1); (refusal == Served) != public {
			t.Errorf("public = %v: got the refusal %d", public, refusal)
		}
	}
}

// Pages are refused while they are dropped, so a second renewal would fail the copy that follows the first.
func TestHoldersThatAskTogetherShareOneRenewal(t *testing.T) {
	w := newWorld(3)
	for _, s := range parse("C:share A:open,begin,end B:open,begin,end C:change A:stat B:ask") {
		s.happen(w.processes[s.process])
	}
	if got, ok := w.processes[0].page(0); got != "b" || w.renewals != 1 {
		t.Errorf("got %q, %v after %d renewals, want a page of the new value after one", got, ok, w.renewals)
	}
}

func TestAReaderGetsAnotherInodeOnlyBesideOneThatIsHeldForCopies(t *testing.T) {
	for order, apart := range map[string]bool{
		"A:open B:open":                 false,
		"A:open,read C:sleep B:open":    false,
		"A:open,begin,end,close B:open": false,
		"A:open,begin,end B:open":       true,
		"A:open C:sleep B:open":         true,
	} {
		w := newWorld(3)
		for _, s := range parse(order) {
			s.happen(w.processes[s.process])
		}
		if got := w.processes[1].inode != w.usual; got != apart {
			t.Errorf("%s: got another inode = %v, want %v", order, got, apart)
		}
	}
}

func TestAnOpenThatIsResumedDuringAStatLeavesItAStatOfTheName(t *testing.T) {
	w := newWorld(1)
	a := w.processes[0]
	k := a.lookUp(false)
	k.Open(Request{Thread: a.thread, At: w.now}, Mode{}).Resumed()
	if _, q := a.getAttr(k); !q.ByName {
		t.Error("the stat is taken for an fstat, which renews no other inode")
	}
}
