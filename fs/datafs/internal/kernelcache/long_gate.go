package kernelcache

import (
	"maps"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// This file decides who passes a closed gate. It does no I/O and reads no clock.
//
// Expiring a name takes its directory's lock, and the holder of that lock may itself wait at the gate. It has passed
// the gate without the lock earlier in its call, so it could go on. But its request looks like any other.

// A CallKind says what a system call may do with the lock of a directory whose attributes it asks for.
type CallKind uint8

// The kinds of calls.
const (
	OtherCall   CallKind = iota // not known
	Walks                       // it uses names, and holds no lock meanwhile
	UsesNoName                  // it works on an open directory, or has resolved its names
	ChangesName                 // it walks, then locks and asks again. After ESTALE the kernel repeats it, once.
)

// A Call is the system call of a thread.
type Call struct {
	Kind CallKind
	ID   string // equal for the same number, arguments and place in the program
}

type verdict uint8

const (
	pass verdict = iota + 1
	refuse
)

// refusalFor is how long the repetition of a refused call may still be under way.
const refusalFor = 10 * dc.OpTimeout

// A waiter is a GETATTR at a closed gate.
type waiter struct {
	thread   uint32
	dir      file.Ino
	call     *Call // nil until the lock was found to be taken
	returned bool  // it is the thread's first since it was refused here, and the gate has been closed all the time
	verdict  chan verdict
}

// A refusal is remembered until its call has ended, as far as requests show that.
type refusal struct {
	dir  file.Ino // 0 once the thread has returned there, or the gate has opened
	call string
	at   time.Time
}

// gates has the waiters of a connection.
type gates struct {
	waiters  []*waiter
	refusals map[uint32]refusal
}

func (g *gates) arrive(thread uint32, dir file.Ino) *waiter {
	w := &waiter{thread: thread, dir: dir, verdict: make(chan verdict, 1)}
	if r := g.refusals[thread]; r.dir == dir {
		w.returned, r.dir = true, 0
		g.refusals[thread] = r
	}
	g.waiters = append(g.waiters, w)
	return w
}

// decide ends the waits for which of gives a verdict, and tells whether it has refused somebody.
func (g *gates) decide(now time.Time, of func(*waiter) verdict) (refused bool) {
	g.waiters = slices.DeleteFunc(g.waiters, func(w *waiter) bool {
		v := of(w)
		if v == refuse {
			if g.refusals == nil {
				g.refusals = map[uint32]refusal{}
			}
			g.refusals[w.thread] = refusal{dir: w.dir, call: w.call.ID, at: now}
			refused = true
		}
		if v != 0 {
			w.verdict <- v
		}
		return v != 0
	})
	return refused
}

func (g *gates) leave(w *waiter) {
	g.waiters = slices.DeleteFunc(g.waiters, func(other *waiter) bool { return other == w })
}

// open lets all pass who wait for a directory that has no doubts any more.
func (g *gates) open(dir file.Ino, now time.Time) {
	g.decide(now, func(w *waiter) verdict {
		if w.dir == dir {
			return pass
		}
		return 0
	})
	for thread, r := range g.refusals {
		if r.dir == dir {
			r.dir = 0
			g.refusals[thread] = r
		}
	}
}

// isUnlocked tells that a waiter holds no lock of its directory. A call that changes a name comes to a closed gate
// before it takes the lock.
func (w *waiter) isUnlocked() bool {
	return w.call.Kind == Walks || w.call.Kind == ChangesName && w.returned
}

// mayRepeat tells that a waiter's call was refused before, unless that has ended without a request and this is a new
// one from the same place. A repeated call looks each name up again.
func (g *gates) mayRepeat(w *waiter) bool {
	r, refused := g.refusals[w.thread]
	return refused && r.call == w.call.ID
}

// blocked is called while the expiry in a directory waits for the lock. It ends those waits that may be the cause and
// can be ended unnoticed. A call that may be a repetition is not refused, since its program would see the error.
func (g *gates) blocked(dir file.Ino, now time.Time) (refused bool) {
	return g.decide(now, func(w *waiter) verdict {
		if w.dir != dir || w.call == nil || w.isUnlocked() {
			return 0
		}
		switch {
		case w.call.Kind == UsesNoName:
			return pass
		case w.call.Kind == ChangesName && !g.mayRepeat(w):
			return refuse
		}
		return 0
	})
}

// deadlocked is called when that has not helped for long, and no other request can explain it. So a waiter holds the
// lock. It passes if no other can, and if it seems to be repeated too: either would make that safe. Otherwise all who
// can are refused, because a wrong pass would show an old name.
func (g *gates) deadlocked(now time.Time) (refused bool) {
	known := slices.DeleteFunc(slices.Clone(g.waiters), func(w *waiter) bool { return w.call == nil })
	suspects := slices.DeleteFunc(slices.Clone(known), (*waiter).isUnlocked)
	v := refuse
	if len(suspects) == 0 { // a filesystem on top of this one locks in other calls too
		suspects = slices.DeleteFunc(known, g.mayRepeat)
	} else if len(suspects) == 1 && g.mayRepeat(suspects[0]) {
		v = pass
	}
	return g.decide(now, func(w *waiter) verdict {
		if slices.Contains(suspects, w) {
			return v
		}
		return 0
	})
}

// heard notes a request. Any that is not part of a walk is the one for which the thread's call was made.
func (g *gates) heard(thread, opcode uint32) {
	switch opcode {
	case opLookup, opGetAttr, opReadlink, opGetXattr:
	default:
		delete(g.refusals, thread)
	}
}

func (g *gates) sweep(now time.Time) {
	maps.DeleteFunc(g.refusals, func(_ uint32, r refusal) bool { return now.Sub(r.at) > refusalFor })
}
