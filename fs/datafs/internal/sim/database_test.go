package sim

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// A databasePlan is what a run with a database consists of, beside the delays of its plan.
type databasePlan struct {
	engine   string
	syncs    bool // each commit
	kills    bool // processes die in the middle of transactions
	restarts bool
	faults   []faultKind // they are short, and no cause for any failure
	losses   bool        // there are also faults in which a node loses its locks
	longest  time.Duration
	steps    int // of each user; all commits must fit into a byte
	users    []userRole
}

// A userRole is what the processes do that follow each other in one place.
type userRole struct {
	node   dc.NodeID
	task   bool
	writes int  // in so many of four transactions
	busy   bool // it reads without a pause, until the others are done
}

var shortFaults = []faultKind{
	cut, noClaims, silence, lostReplies, lostRequests, lateRequests, newLeader, slowCalls,
}

func newDatabasePlan(d *dice) (plan, databasePlan) {
	p := plan{
		attempts: true, pause: pick(d, 20*time.Millisecond, 300*time.Millisecond, 2*time.Second),
		// A turn that takes long to begin is recalled before it has begun.
		latency:   pick(d, 0, 0, 5*time.Millisecond, 40*time.Millisecond),
		dropDelay: pick(d, 0, time.Millisecond, 10*time.Millisecond),
	}
	db := databasePlan{
		engine: pick(d, "lmdb", "lmdb", "sqlite"), kills: d.oneIn(3), restarts: d.oneIn(2), losses: d.oneIn(6),
		longest: pick(d, time.Millisecond, 50*time.Millisecond, time.Second), steps: pick(d, 6, 12),
	}
	db.syncs = db.losses || d.oneIn(2) // otherwise a node that is cut off takes commits with it
	for range pick(d, 0, 0, 1, 2) {
		db.faults = append(db.faults, pick(d, shortFaults...))
	}
	for i := range 2 + d.below(3) {
		r := userRole{node: dc.NodeID(1 + d.below(nodes)), task: d.oneIn(3) && os.Geteuid() == 0, writes: d.below(5)}
		if i < 2 {
			r.node, r.writes = dc.NodeID(nodes-i), max(r.writes, 2*i)
		} else if i == 2 && p.pause < time.Second && !db.losses && d.oneIn(2) {
			r.writes, r.busy = 0, true
		}
		db.users = append(db.users, r)
	}
	return p, db
}

// A database is a list of numbers, to which each commit adds a new one. This type knows what the list must be, and
// checks what the processes see while they run.
type database struct {
	*world
	databasePlan
	index, data file.Ino

	mu           sync.Mutex
	failure      error  // the first
	last         byte   // the number of the last commit that was tried
	acknowledged []byte // in no order
	longestSeen  []byte
	users        []*user
	working      int // roles that are not busy
	outages      [nodes + 1][]period
	mutexes      map[int64]mutexState // by offset
}

// mutexState is the truth about one of LMDB's mutexes.
type mutexState struct {
	holder *user // nil if it is free
	since  moment
}

func newDatabase(t *testing.T, p plan, plan databasePlan, d *dice) *database {
	db := &database{world: newWorld(t, p, d), databasePlan: plan, mutexes: map[int64]mutexState{}}
	if plan.engine == "lmdb" {
		db.index, db.data = db.create("lock.mdb"), db.create("data.mdb")
	} else {
		db.index, db.data = db.create("db-shm"), db.create("db-wal")
	}
	time.Sleep(time.Second) // for which the first change would wait
	return db
}

func runDatabase(t *testing.T, seed uint64) {
	d := newDice(seed)
	p, plan := newDatabasePlan(d)
	db := newDatabase(t, p, plan, d)
	if plan.losses || d.oneIn(2) { // a creation that fails halfway can leave any database unusable
		db.alone(d, 1, true)
	}
	for _, r := range plan.users {
		if !r.busy {
			db.working++ // before any user starts, since the busy ones end when this is 0
		}
	}
	for _, r := range plan.users {
		d := d.split()
		db.running.Go(func() { db.work(d, r) })
	}
	db.whileDisturbed(d, db.disturb, []dc.NodeID{3, 2}[:pick(d, 1, 1, 2)])
	if plan.losses {
		time.Sleep(lossRecovery)
	}
	if !db.finish(d) {
		t.Logf("repeat it with DC_SIM_SEED=%d and -count 20", seed)
	}
}

// finish uses the database on each node, and reports the outcome of the run.
func (db *database) finish(d *dice) (passed bool) {
	db.running.Wait()
	for _, node := range db.cluster.Nodes() {
		db.alone(d, node, node == 1)
	}
	if db.failure != nil {
		db.t.Error(db.failure)
	}
	if db.t.Failed() {
		db.t.Logf("plan: %+v, %+v\n%v", db.plan, db.databasePlan, db.history)
	}
	return !db.t.Failed()
}

// alone has a new process make one transaction.
func (db *database) alone(d *dice, node dc.NodeID, writes bool) {
	db.newUser(d, node, false).run(func(u *user) { u.transact(writes) })
	db.running.Wait()
}

// work starts one process after the other, until they have made the role's transactions.
func (db *database) work(d *dice, r userRole) {
	left := db.steps
	goesOn := func() bool {
		db.mu.Lock()
		defer db.mu.Unlock()
		return db.failure == nil && (r.busy && db.working > 0 || !r.busy && left > 0)
	}
	for ; goesOn(); left-- {
		db.plan.think(d)
		db.awaitTask(db.connections[kernelName(r.node, r.task)])
		u := db.newUser(d, r.node, r.task)
		u.mortal, u.hurries = db.kills && !r.busy, r.busy
		u.run(func(u *user) {
			for ; goesOn(); left-- {
				u.transact(d.below(4) < r.writes)
				if r.busy {
					d.sleep(20 * time.Millisecond)
					continue
				}
				db.plan.think(d)
				if d.oneIn(8) {
					return
				}
			}
		})
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	if !r.busy {
		db.working--
	}
}

// awaitTask waits until a task that the daemon has ended runs again.
func (db *database) awaitTask(c *connection) {
	for c.killed.Load() {
		db.mu.Lock()
		running := slices.ContainsFunc(db.users, func(u *user) bool { return u.conn == c && u.ended == never })
		db.mu.Unlock()
		time.Sleep(time.Second)
		if !running {
			c.nextAttempt()
		}
	}
}

// disturb causes faults and restarts on one node until ctx ends. After a fault the node has time to renew its locks.
func (db *database) disturb(ctx context.Context, d *dice, node dc.NodeID) {
	for retry.Sleep(ctx, d.upTo(time.Second/2+2*db.plan.pause)) {
		switch {
		case db.losses && d.oneIn(3):
			length := file.LockTTL/2 + d.upTo(2*file.LockTTL)
			db.mu.Lock()
			now := db.history.now()
			db.outages[node] = append(db.outages[node], period{now, now + length + lossRecovery})
			db.mu.Unlock()
			db.impose(node, cut, length)
		case db.restarts && (len(db.faults) == 0 || d.oneIn(2)):
			gap := d.upTo(pick(d, 10*time.Millisecond, time.Second, 3*time.Second))
			db.history.fault(gap)
			db.restart(node, gap)
			db.impose(node, pick(d, healthy, slowCalls, slowOpens), time.Second/2)
			continue
		case len(db.faults) > 0:
			fault, length := pick(d, db.faults...), d.upTo(2*time.Second)
			if fault == newLeader {
				length /= 2
			}
			db.impose(node, fault, length)
		default:
			continue
		}
		retry.Sleep(ctx, recovery)
	}
}

// lossRecovery is how long after an outage a node may still find out that it has lost its locks.
const lossRecovery = 2 * recovery

// cutOffLocked tells whether a node has had an outage since a moment.
func (db *database) cutOffLocked(node dc.NodeID, since moment) bool {
	return slices.ContainsFunc(db.outages[node], func(p period) bool { return since < p.ended })
}

// doomedLocked tells whether a process may have lost its locks. Until it hears of that, it can see anything.
func (db *database) doomedLocked(u *user) bool { return db.cutOffLocked(u.node, u.began) }

func (db *database) failLocked(u *user, format string, args ...any) {
	if db.failure == nil {
		db.history.note(u.name, "THE FAILURE")
		db.failure = fmt.Errorf("%s: %s", u.name, fmt.Sprintf(format, args...))
	}
}

// checkDeath checks that a process has a cause to end as it does. An outage of any node is one for a call that fails.
// Only the loss of its own locks is one for finding the database damaged or too short.
func (db *database) checkDeath(u *user, end death) {
	db.mu.Lock()
	defer db.mu.Unlock()
	if end.cause == killed || db.doomedLocked(u) {
		return
	}
	if end.cause == failedCall {
		for node := range db.outages {
			if db.cutOffLocked(dc.NodeID(node), u.began) {
				return
			}
		}
		for _, other := range db.users { // a node refuses locks while a former holder maps the file
			if other.node == u.node && other.ended > u.began && db.doomedLocked(other) {
				return
			}
		}
	}
	db.failLocked(u, "%s", end.text)
}

// beginView gives the commits that a transaction must see if it begins now.
func (db *database) beginView() []byte {
	db.mu.Lock()
	defer db.mu.Unlock()
	return slices.Clone(db.acknowledged)
}

// checkView checks that a transaction sees all of earlier, and a part of the one list that all others see.
func (db *database) checkView(u *user, earlier, seen []byte) {
	if !u.hurries {
		db.history.note(u.name, "sees %v", seen)
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.doomedLocked(u) {
		return
	}
	for _, number := range earlier {
		if !slices.Contains(seen, number) {
			db.failLocked(u, "sees %v, which lacks the acknowledged commit %d", seen, number)
		}
	}
	for i, number := range seen {
		if number == 0 || number > db.last || slices.Contains(seen[:i], number) {
			db.failLocked(u, "sees %v, which has %d once more than it was committed", seen, number)
		}
	}
	if bytes.HasPrefix(seen, db.longestSeen) {
		db.longestSeen = seen
	} else if !bytes.HasPrefix(db.longestSeen, seen) {
		db.failLocked(u, "sees %v, and an earlier transaction has seen %v", seen, db.longestSeen)
	}
}

func (db *database) nextNumber() byte {
	db.mu.Lock()
	defer db.mu.Unlock()
	db.last++
	return db.last
}

func (db *database) acknowledge(u *user, number byte) {
	db.history.note(u.name, "has committed %d", number)
	db.mu.Lock()
	defer db.mu.Unlock()
	db.acknowledged = append(db.acknowledged, number)
}

// noteHolder records that a process has got a mutex, and checks that no other has it.
func (db *database) noteHolder(u *user, mutex int64) {
	db.history.note(u.name, "has the mutex at %d", mutex)
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.doomedLocked(u) && db.mutexes[mutex].holder != nil {
		return
	}
	if other := db.mutexes[mutex].holder; other != nil && !db.doomedLocked(other) {
		db.failLocked(u, "has got the mutex at %d, which %s holds", mutex, other.name)
	}
	db.mutexes[mutex] = mutexState{u, db.history.now()}
}

// noteRelease records that a process is about to give up a mutex, if it has it.
func (db *database) noteRelease(u *user, mutex int64) {
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.mutexes[mutex].holder == u {
		db.mutexes[mutex] = mutexState{nil, db.history.now()}
	}
}

// wakeWithin is the virtual time for which a process may sleep on a free mutex, while no node has a fault.
const wakeWithin = 10 * time.Second

// sleepsInVain tells whether the wake-up of a process that has waited since a moment is lost.
func (db *database) sleepsInVain(u *user, mutex int64, since moment) bool {
	db.mu.Lock()
	defer db.mu.Unlock()
	m, now := db.mutexes[mutex], db.history.now()
	if db.failure != nil || now-since > hangsAfter {
		return true
	}
	if db.doomedLocked(u) || u.conn.killed.Load() { // the daemon sends it SIGBUS, for which it needs the real /proc
		return now-since > wakeWithin
	}
	return m.holder == nil && now-max(m.since, since) > wakeWithin && !db.history.disturbed(now-wakeWithin, now)
}
