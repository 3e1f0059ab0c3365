package kernelcache

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"missingos/srv/dc/file"
)

const gatedDir file.Ino = 100

// The steps of a system call in a directory.
const (
	between  = iota // no call
	walking         // it checks the permission to search, and then uses a name
	locking         // it waits for the lock
	checking        // it checks a permission under the lock
	working         // it sends its own request
)

type modelThread struct {
	kind     CallKind
	locks    bool // if its kind is OtherCall
	shown    bool // its stack tells whether it walks
	step     int
	waiter   *waiter
	repeated bool // after ESTALE, so it looks each name up again
	missed   bool // a name is wrong since before its call began
}

// A gateWorld has one directory with long names, its lock, and threads that make one kind of call each.
type gateWorld struct {
	g       gates
	threads []*modelThread
	holder  *modelThread
	closed  bool
	drained bool // no name can be doubted any more
	broken  string
}

func (w *gateWorld) advance(i int) bool {
	t := w.threads[i]
	switch {
	case t.waiter != nil || t.step == locking && w.holder != nil:
		return false
	case t.step == between:
		if t.step, t.repeated, t.missed = walking, false, w.closed; t.kind == UsesNoName {
			t.step = locking
		}
	case t.step == locking:
		w.holder, t.step = t, checking
	case t.step == working:
		w.g.heard(uint32(i+1), opWrite)
		w.end(t)
	case w.closed:
		t.waiter = w.g.arrive(uint32(i+1), gatedDir)
		t.waiter.call = &Call{Kind: t.kind, ID: "the same each time"}
		if t.shown {
			t.waiter.call.Kind = map[int]CallKind{walking: Walks, checking: UsesNoName}[t.step]
		}
	default:
		w.passed(t)
	}
	return true
}

func (w *gateWorld) passed(t *modelThread) {
	if t.step == walking && t.missed && !t.repeated {
		w.broken = "a call uses a name that was wrong before it began"
	}
	switch {
	case t.step == checking:
		t.step = working
	case t.kind == ChangesName || t.locks:
		t.step = locking
	default:
		w.end(t)
	}
}

func (w *gateWorld) end(t *modelThread) {
	if t.step = between; w.holder == t {
		w.holder = nil
	}
}

// fail ends a call without a request, as EEXIST or EACCES does.
func (w *gateWorld) fail(i int) bool {
	t := w.threads[i]
	if t.step == between || t.waiter != nil {
		return false
	}
	w.end(t)
	return true
}

// deliver gives the threads their answers, and tells whether there was one.
func (w *gateWorld) deliver(refused bool) (some bool) {
	w.drained = w.drained || refused
	for _, t := range w.threads {
		if t.waiter == nil || len(t.waiter.verdict) == 0 {
			continue
		}
		v := <-t.waiter.verdict
		if t.waiter, some = nil, true; v == pass {
			w.passed(t)
			continue
		}
		if t.shown || t.kind != OtherCall && (t.repeated || t.kind != ChangesName) {
			w.broken = "a program sees ESTALE"
		}
		w.end(t)
		t.step, t.repeated = walking, true
	}
	return some
}

func (w *gateWorld) expire() bool {
	if !w.closed || w.holder != nil {
		return false
	}
	w.closed = false
	for _, t := range w.threads {
		t.missed = false
	}
	w.g.open(gatedDir, time.Time{})
	w.deliver(false)
	return true
}

// look is one look at an expiry that waits for the lock. A deadlock is found only where there is one.
func (w *gateWorld) look() bool {
	if !w.closed || w.holder == nil {
		return false
	}
	if w.deliver(w.g.blocked(gatedDir, time.Time{})) {
		return true
	}
	if w.holder.waiter == nil {
		return false
	}
	holder := w.holder
	if w.deliver(w.g.deadlocked(time.Time{})); holder.waiter != nil {
		w.broken = "the holder of the lock waits for ever"
	}
	return true
}

func (w *gateWorld) fault() string { return w.broken }

func (w *gateWorld) state() string {
	var b strings.Builder
	fmt.Fprint(&b, w.closed, w.drained, slices.Index(w.threads, w.holder), w.g.refusals)
	for _, t := range w.threads {
		fmt.Fprint(&b, t.step, t.repeated, t.missed, t.waiter != nil, t.waiter != nil && t.waiter.returned)
	}
	return b.String()
}

func TestAGateInEveryOrder(t *testing.T) {
	changes, stats, lists := modelThread{kind: ChangesName}, modelThread{kind: Walks}, modelThread{kind: UsesNoName}
	binds := modelThread{locks: true, shown: true}
	for name, threads := range map[string][]modelThread{
		"two binds and a change":   {binds, binds, changes},
		"a bind and unknown calls": {binds, {locks: true}, {}},
		"three changes":            {changes, changes, changes},
		"a change, stat and ls":    {changes, stats, lists},
		"two changes and stat":     {changes, changes, stats},
		"unknown calls":            {{locks: true}, {}, stats},
		"unknown calls that lock":  {{locks: true}, {locks: true}, lists},
		"a change and a locker":    {changes, {locks: true}, stats},
		"a change and an observer": {changes, {}, stats},
	} {
		t.Run(name, func(t *testing.T) {
			events := []event[*gateWorld]{
				{"a name is doubted", func(w *gateWorld) bool {
					may := !w.closed && !w.drained
					w.closed = w.closed || may
					return may
				}},
				{"it is expired", (*gateWorld).expire},
				{"the expiry is looked at", (*gateWorld).look},
			}
			for i := range threads {
				events = append(events,
					event[*gateWorld]{fmt.Sprint("thread ", i, " goes on"), func(w *gateWorld) bool { return w.advance(i) }},
					event[*gateWorld]{fmt.Sprint("thread ", i, " fails"), func(w *gateWorld) bool { return w.fail(i) }})
			}
			t.Log(exploreOrders(t, 40, func() *gateWorld {
				w := &gateWorld{}
				for _, thread := range threads {
					w.threads = append(w.threads, &thread)
				}
				return w
			}, events), "states")
		})
	}
}
