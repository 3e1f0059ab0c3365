package sim

import (
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
)

const nodes = 3

// dice is a source of choices that is safe for concurrent use.
type dice struct {
	mu     sync.Mutex
	random *rand.Rand
}

func newDice(seed uint64) *dice { return &dice{random: rand.New(rand.NewPCG(seed, 0))} }

func (d *dice) below(n int) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.random.IntN(n)
}

// split gives dice whose choices do not depend on when these are used.
func (d *dice) split() *dice { return newDice(uint64(d.below(1 << 62))) }

func (d *dice) oneIn(n int) bool { return d.below(n) == 0 }

func (d *dice) upTo(most time.Duration) time.Duration { return 1 + time.Duration(d.below(int(most))) }

func (d *dice) sleep(most time.Duration) { time.Sleep(d.upTo(most)) }

func pick[T any](d *dice, from ...T) T { return from[d.below(len(from))] }

// A plan is what a run consists of. Each leaves out some kinds of calls and faults, since one kind can keep the state
// from arising in which another goes wrong.
type plan struct {
	disk      bool
	cells     int  // the first size of the file
	appends   bool // behind those cells; otherwise the file may be truncated
	lockFlags uint32
	dropDelay time.Duration
	pause     time.Duration // the longest between two calls of a process
	steps     int           // of each process; all values must fit into a byte
	outages   []outage
	roles     []role
	quiet     bool          // readers may get quiet handles
	long      bool          // the kernels may get long entries
	attempts  bool          // tasks have them, so the daemon can end a task
	latency   time.Duration // that each call between nodes may take in addition
	lease     time.Duration // if not 0, how long leases last
}

// A role is what one process does.
type role struct {
	node  dc.NodeID
	task  bool
	late  bool   // it starts with the first fault, so that another node has had the file to itself
	calls []kind // to choose from
}

func newPlan(d *dice) plan {
	p := plan{
		disk: d.oneIn(12), cells: pick(d, 3, 4, 6, 11), appends: d.oneIn(4),
		lockFlags: pick[uint32](d, 0, fuse.LK_FLOCK),
		pause:     pick(d, time.Second, 4*time.Second, 8*time.Second), steps: pick(d, 8, 12, 24),
		dropDelay: pick(d, 0, time.Millisecond, 10*time.Millisecond),
	}
	for range pick(d, 0, 1, 1, 2, 3) {
		p.outages = append(p.outages, pick(d, outages...))
	}
	if p.disk { // an idle holder gives up its claim after a second
		p.pause, p.steps = time.Second, 32
	}
	if len(p.outages) == 0 {
		p.disk, p.steps, p.pause = false, 32, pick(d, time.Millisecond, 20*time.Millisecond, time.Second)
	}
	resize := truncate
	if p.appends {
		resize = appendTo
	}
	calls := []kind{pwrite, pwrite, read, read, stat, fsync, closeFile}
	for _, optional := range [][]kind{{store, store, store}, {store}, {resize}, {lock}} {
		if d.oneIn(2) {
			calls = append(calls, optional...)
		}
	}
	if p.appends {
		calls = append(calls, appendTo, appendTo)
	}
	alone := len(p.outages) > 0 && d.oneIn(2)
	for i := range 2 + d.below(3) {
		r := role{node: dc.NodeID(nodes - i), task: d.oneIn(3) && os.Geteuid() == 0} // only root drops a task's pages
		if i >= 2 {
			r.node = dc.NodeID(1 + d.below(nodes))
		}
		r.late = alone && r.node != nodes
		r.calls = append(slices.DeleteFunc(slices.Clone(calls), func(kind) bool { return d.oneIn(3) }), read)
		p.roles = append(p.roles, r)
	}
	return p
}

// maxCells is the size that writes in place and truncations stay within.
func (p *plan) maxCells() int {
	if p.appends || p.disk {
		return p.cells
	}
	return p.cells + 2
}

// maxBytes is more than the file can ever have.
func (p *plan) maxBytes() int64 {
	if p.appends {
		return int64(p.cells+p.steps*len(p.roles)+1) * cellBytes
	}
	return int64(p.maxCells()+1) * cellBytes
}

// span chooses the cells of a write.
func (p *plan) span(d *dice) (from, to int) {
	from = d.below(p.maxCells())
	return from, min(from+pick(d, 1, 1, 1, 2, 2*cellsPerPage), p.maxCells())
}

// think waits between two calls.
func (p *plan) think(d *dice) { d.sleep(pick(d, time.Millisecond, p.pause/10, p.pause)) }
