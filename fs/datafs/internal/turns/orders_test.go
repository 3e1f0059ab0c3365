package turns

import (
	"encoding/binary"
	"fmt"
	"testing"
	"time"

	"missingos/fs/datafs/internal/dbindex"
)

// The index of the model is LMDB's, on amd64.
const (
	commitAt, writerAt = 48, 64
	writerThread       = 42
	futexWaiters       = 1 << 31
	nobody             = -1
)

var native = binary.NativeEndian

func lmdbIndex() (h dbindex.Header) {
	for at, word := range map[int]uint32{0: 0xbeefc0de, 4: 0x10001, 24: 0x90, writerAt + 16: 0x90} {
		native.PutUint32(h[at:], word)
	}
	return h
}

// A step is where a connection's daemon is in a turn.
type step int

const (
	idle step = iota
	locked
	serving
	asked    // the kernel is to drop the page
	dropping // it has begun
	dropped
	withdrawn
	dead
)

// A user is a connection with one process, which writes under the mutex.
type user struct {
	Member
	step                   step
	page                   dbindex.Header
	hasPage, faultWaits    bool
	holds, sleeps, keepsIt bool // of the writers' mutex; the last is the daemon's lock for it
}

// A world is comparable, so that each is visited once.
type world struct {
	users   [2]user
	file    dbindex.Header
	holder  int
	commits uint64 // in the data file
}

const maxCommits = 2

type event struct {
	name string
	do   func(w *world, u *user, i int) (violation string)
}

var events = []event{
	{"fault", func(w *world, u *user, i int) string {
		if u.hasPage || u.faultWaits {
			return ""
		}
		verdict, _ := u.Fault()
		w.answer(u, i, verdict)
		return ""
	}},
	{"fault has waited", func(w *world, u *user, i int) string {
		if u.faultWaits {
			u.faultWaits = false
			w.answer(u, i, u.FaultWaited())
		}
		return ""
	}},
	{"begin turn", (*world).beginTurn},
	{"lock mutex", (*world).lockMutex},
	{"commit", func(w *world, u *user, _ int) string {
		if u.hasPage && u.holds {
			w.commits++
			native.PutUint64(u.page[commitAt:], w.commits)
			native.PutUint32(u.page[writerAt:], 0)
			u.holds = false
		}
		return ""
	}},
	{"end turn", (*world).endTurn},
	{"wake", func(w *world, u *user, i int) string {
		if w.remedy(i) == Wake && u.step == serving {
			u.sleeps = false
			u.Woke(time.Time{})
		}
		return ""
	}},
	{"die", func(w *world, u *user, i int) string {
		if w.users[1-i].step == dead {
			return ""
		}
		*u = user{step: dead}
		if w.holder == i {
			w.holder = nobody
		}
		return ""
	}},
}

func (w *world) answer(u *user, i int, v Verdict) {
	switch {
	case v == Serve:
		u.page, u.hasPage = w.file, true
	case v == AwaitDrop:
		u.faultWaits = true
	case w.holder == nobody:
		w.holder, u.step = i, locked
		u.Locked()
	}
}

func (w *world) keptByOther(i int) dbindex.Mutexes {
	if w.users[1-i].keepsIt {
		return dbindex.Writer
	}
	return 0
}

func (w *world) remedy(i int) Remedy {
	s := w.users[i].State()
	return s.Tested(s.Watched() & w.keptByOther(i))
}

func (w *world) beginTurn(u *user, i int) string {
	if u.step != locked {
		return ""
	}
	u.Through(true)
	plan := u.Prepare(Found{Header: w.file, Remote: u.HeldElsewhere(&w.file) & w.keptByOther(i), Writable: true})
	if plan.Obstacle != None {
		return "a writer cannot begin its turn"
	}
	var last uint64
	if plan.NeedsCommit {
		last = w.commits
	}
	if header, write := plan.Header(last); write {
		w.file = header
	}
	u.Begin(plan)
	u.Continue(time.Time{})
	u.step, u.keepsIt = serving, false
	if held := w.file.Held() != 0; held != (u.holds || w.users[1-i].holds) {
		return fmt.Sprintf("rule 3: the mutex is held: %t", held)
	}
	return ""
}

func (w *world) lockMutex(u *user, i int) string {
	if !u.hasPage || u.holds || u.sleeps || w.commits == maxCommits {
		return ""
	}
	if word := native.Uint32(u.page[writerAt:]); word != 0 {
		native.PutUint32(u.page[writerAt:], word|futexWaiters)
		u.sleeps = true
		return ""
	}
	native.PutUint32(u.page[writerAt:], writerThread)
	u.holds = true
	if w.users[1-i].holds {
		return "rule 3: two hold the mutex"
	}
	return ""
}

// endTurn takes the next of the steps that end a turn.
func (w *world) endTurn(u *user, _ int) string {
	switch u.step {
	case serving:
		u.Withdraw(true)
		u.step = asked
	case asked:
		u.DropBegins()
		u.step = dropping
	case dropping:
		if u.hasPage {
			w.file = u.page
		}
		u.page, u.hasPage, u.step = dbindex.Header{}, false, dropped
	case dropped:
		u.DropEnded(true, &w.file)
		u.step = withdrawn
		if u.State().HasTurn {
			u.step = serving
		}
	case withdrawn:
		u.Complete(&w.file)
		u.step, u.keepsIt, w.holder = idle, u.State().Mutexes.Own != 0, nobody
	}
	return ""
}

func (w *world) check() string {
	if w.file.Complete() && native.Uint64(w.file[commitAt:]) != w.commits {
		return "rule 2: a complete index lacks a commit"
	}
	for i := range w.users {
		switch u := w.users[i]; {
		case u.hasPage && w.holder != i:
			return "rule 1: a page without the turn"
		case u.hasPage && native.Uint64(u.page[commitAt:]) != w.commits:
			return "rule 2: a process sees an old commit"
		case u.sleeps && u.step == idle && !w.users[1-i].holds && !w.users[1-i].keepsIt:
			if !u.Tend() || w.remedy(i) != Wake {
				return "rule 3: nobody wakes a waiter"
			}
		}
	}
	return ""
}

func TestEveryOrderOfEvents(t *testing.T) {
	start := world{file: lmdbIndex(), holder: nobody}
	start.file.SetComplete(true)
	for i := range start.users {
		start.users[i].Member = New(dbindex.LMDB, State{})
	}
	orders, slept := map[world]string{start: ""}, false
	for queue := []world{start}; len(queue) > 0; queue = queue[1:] {
		for _, e := range events {
			for i := range start.users {
				w := queue[0]
				if w.users[i].step == dead {
					continue
				}
				violation := e.do(&w, &w.users[i], i)
				if _, seen := orders[w]; seen && violation == "" {
					continue
				}
				orders[w] = fmt.Sprintf("%s\n%d: %s", orders[queue[0]], i, e.name)
				if violation += w.check(); violation != "" {
					t.Fatalf("%s, after%s", violation, orders[w])
				}
				queue, slept = append(queue, w), slept || w.users[i].sleeps
			}
		}
	}
	if !slept {
		t.Errorf("no thread has waited for the mutex in %d states", len(orders))
	}
}
