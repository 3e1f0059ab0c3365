package sim

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/retry"
)

const (
	longSeeds = 100
	longLease = 2 * time.Second

	changers, observers = 3, 4
	namesOfAChanger     = 6
	ordinaryUser        = 1234
)

// A simplePolicy admits all users or none. It has no effect on root, who counts as the daemon.
type simplePolicy struct{ generation atomic.Uint64 }

func (p *simplePolicy) Rules() *policy.Rules { return nil }
func (p *simplePolicy) Generation() uint64   { return p.generation.Load() }
func (p *simplePolicy) refuses() bool        { return p.Generation()%2 == 1 }

func (p *simplePolicy) Authorize(who dc.Principal, _ dc.Verb, _ string) error {
	if p.refuses() && who.UID == ordinaryUser {
		return dc.Errorf(dc.Denied, "", "", "not logged in")
	}
	return nil
}

// A register has the values of a name or of a size, which one process changes.
type register struct {
	values  []uint64
	settled int  // the value of the last change that has returned
	unknown bool // a change has failed, and may still be applied
}

func (r *register) allows(from int, v uint64) bool {
	return r.unknown || slices.Contains(r.values[from:], v)
}

func (r *register) last() uint64 { return r.values[len(r.values)-1] }

// oldFiles are files in two directories, most of which have not changed for some seconds.
type oldFiles struct {
	*world
	places []place

	mu      sync.Mutex
	inodeOf map[place]*register
	sizeOf  map[file.Ino]*register
	busy    map[*dcache]int    // with admitted calls, which leave short entries for everybody
	used    map[*dcache]moment // when the last of those ended
	refused moment             // when the policy began to refuse
}

// seen counts what all runs have checked, since a run without long entries would pass too.
type seen struct{ longNames, inOutages, refusals atomic.Int64 }

// liveThreads gives ids that exist, since the daemon takes any other thread to have exited.
func liveThreads(t *testing.T, n int) (ids []uint32) {
	started := make(chan uint32)
	for range n {
		go func() {
			runtime.LockOSThread()
			started <- uint32(unix.Gettid())
			<-t.Context().Done()
		}()
		ids = append(ids, <-started)
	}
	return ids
}

func TestLongEntriesUnderFaults(t *testing.T) {
	ids, all := liveThreads(t, changers+observers), &seen{}
	search(t, longSeeds, func(t *testing.T, seed uint64) {
		d := newDice(seed)
		p := plan{long: true, steps: 12, pause: pick(d, 2*time.Second, 6*time.Second)}
		p.outages = []outage{{cut}, {silence}, {newLeader}, {slowCalls}}
		o := makeOldFiles(newWorld(t, p, d))
		ctx, stop := context.WithCancel(t.Context())
		var others sync.WaitGroup
		for i, id := range ids {
			if d := d.split(); i < changers {
				o.running.Go(func() { o.change(d, id, o.places[i*namesOfAChanger:][:namesOfAChanger]) })
			} else {
				others.Go(func() { o.observe(ctx, d, id, all) })
			}
		}
		if d := d.split(); d.oneIn(2) {
			others.Go(func() { o.changePolicy(ctx, d) })
		}
		o.whileDisturbed(d, o.disturbDaemon, []dc.NodeID{3}[:pick(d, 0, 1, 1, 1)])
		stop()
		if others.Wait(); t.Failed() {
			t.Errorf("plan: %+v\n%vrepeat it with DC_SIM_SEED=%d and -count 20", p, o.history, seed)
		}
	})
	long, inOutages, refusals := all.longNames.Load(), all.inOutages.Load(), all.refusals.Load()
	t.Logf("calls that used a long name: %d, of which near a fault: %d; refused: %d", long, inOutages, refusals)
	if os.Getenv("DC_SIM_SEED") == "" && min(inOutages, refusals) == 0 {
		t.Error("the runs have not checked enough")
	}
}

func makeOldFiles(w *world) *oldFiles {
	o := &oldFiles{
		world: w, inodeOf: map[place]*register{}, sizeOf: map[file.Ino]*register{},
		busy: map[*dcache]int{}, used: map[*dcache]moment{},
	}
	ctx := dc.WithPrincipal(w.t.Context(), dc.System(1))
	create := func(p place, mode uint32) file.Ino {
		a, _, err := w.cluster.Client(1).Make(ctx, file.Make{Dir: p.Dir, Name: p.Name, Mode: mode})
		w.must(err)
		return a.Ino
	}
	var dirs [2]file.Ino
	for i := range dirs {
		dirs[i] = create(place{Dir: file.Root, Name: fmt.Sprint(i)}, file.Dir|0o777)
	}
	for i := range changers * namesOfAChanger {
		p := place{Dir: dirs[i%2], Name: fmt.Sprint("f", i)}
		ino := create(p, file.Regular|0o666)
		o.places = append(o.places, p)
		o.inodeOf[p], o.sizeOf[ino] = &register{values: []uint64{uint64(ino)}}, &register{values: []uint64{0}}
	}
	time.Sleep(quietTime)
	return o
}

func (o *oldFiles) disturbDaemon(ctx context.Context, d *dice, node dc.NodeID) {
	for retry.Sleep(ctx, recovery+d.upTo(2*o.plan.pause)) {
		switch length := d.upTo(pick(d, longLease, 6*longLease)); d.below(4) {
		case 0:
			o.pause(node, length)
		case 1:
			o.crash(node, length)
		case 2:
			o.history.fault(length)
			o.restart(node, length)
		default:
			o.impose(node, pick(d, o.plan.outages...)[0], length)
		}
	}
}

func (o *oldFiles) changePolicy(ctx context.Context, d *dice) {
	for retry.Sleep(ctx, d.upTo(4*o.plan.pause)) {
		o.locked(func() {
			o.policy.generation.Add(1)
			o.refused = o.history.now()
		})
		o.history.note("", "THE POLICY REFUSES")
		d.sleep(3 * time.Second)
		o.policy.generation.Add(1)
		o.history.note("", "the policy admits")
	}
}

func (o *oldFiles) locked(f func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	f()
}

func (o *oldFiles) newThread(d *dice, id, uid uint32, nodes []dc.NodeID) *thread {
	c := o.connections[kernelName(pick(d, nodes...), d.oneIn(3))]
	return &thread{dcache: c.dcache, id: id, uid: uid, shown: d.oneIn(2)}
}

// Only node 3 has faults.
var anyNode, healthyNode = []dc.NodeID{1, 2, 3, 3, 3}, []dc.NodeID{1, 2}

// change is a process of root that changes its own names, each time on any of its nodes.
func (o *oldFiles) change(d *dice, id uint32, own []place) {
	nodes := pick(d, anyNode, healthyNode)
	for step := range uint64(o.plan.steps) {
		d.sleep(o.plan.pause)
		t, from, to := o.newThread(d, id, 0, nodes), pick(d, own...), pick(d, own...)
		var source, target, size *register
		o.locked(func() {
			source, target = o.inodeOf[from], o.inodeOf[to]
			size = o.sizeOf[file.Ino(source.last())]
		})
		switch kind := d.below(5); {
		case source.unknown || target.unknown:
		case size == nil || kind == 0:
			made := place{Dir: from.Dir, Name: fmt.Sprint("new-", id, "-", step)}
			var ino file.Ino
			if o.apply(t, "mknod "+made.Name, nil, func() (st fuse.Status) {
				ino, st = t.mknod(made)
				return st
			}) {
				o.locked(func() { o.sizeOf[ino] = &register{values: []uint64{0}} })
				o.apply(t, "replace "+from.Name, map[*register]uint64{source: uint64(ino)},
					func() fuse.Status { return t.rename(made, from) })
			}
		case kind == 1:
			o.apply(t, "unlink "+from.Name, map[*register]uint64{source: 0},
				func() fuse.Status { return t.unlink(from) })
		case kind == 2 && from != to:
			o.apply(t, "rename "+from.Name+" "+to.Name, map[*register]uint64{source: 0, target: source.last()},
				func() fuse.Status { return t.rename(from, to) })
		default:
			o.apply(t, "truncate "+from.Name, map[*register]uint64{size: step + 1},
				func() fuse.Status { return t.truncate(from, step+1) })
		}
	}
}

// apply makes a call that gives some registers new values.
func (o *oldFiles) apply(t *thread, what string, values map[*register]uint64, call func() fuse.Status) (ok bool) {
	began := o.history.now()
	o.history.note(t.conn.name, "%s begins", what)
	o.locked(func() {
		o.busy[t.dcache]++
		for r, v := range values {
			r.values = append(r.values, v)
		}
	})
	st := call()
	o.history.note(t.conn.name, "%s: %v", what, st)
	o.locked(func() {
		o.busy[t.dcache]--
		o.used[t.dcache] = o.history.now()
		for r := range values {
			r.settled, r.unknown = len(r.values)-1, r.unknown || !st.Ok()
		}
	})
	o.checkStatus(t, what, began, st)
	o.checkCachedSizes()
	return st.Ok()
}

// checkCachedSizes checks what fstat would show without a request, also on a node whose observers all wait.
func (o *oldFiles) checkCachedSizes() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, c := range o.connections {
		c.dcache.mu.Lock()
		for ino, r := range o.sizeOf {
			if n := c.dcache.inode(ino); time.Now().Before(n.expiry) && !r.allows(r.settled, n.size) {
				o.fail(&thread{dcache: c.dcache}, "the kernel keeps the size %d of %v, after %v", n.size, ino, r.values)
			}
		}
		c.dcache.mu.Unlock()
	}
}

func (o *oldFiles) checkStatus(t *thread, what string, began moment, st fuse.Status) {
	if st == stale || st == fuse.ENOENT || !st.Ok() && !o.history.disturbed(began, o.history.now()) {
		o.fail(t, "%s has failed with %v", what, st)
	}
}

func (o *oldFiles) fail(t *thread, format string, args ...any) {
	o.history.note(t.conn.name, "WRONG: "+format, args...)
	o.t.Errorf(t.conn.name+": "+format, args...)
}

// observe is a process of a user that looks at all files in turn. It keeps some of them open with O_PATH.
func (o *oldFiles) observe(ctx context.Context, d *dice, id uint32, all *seen) {
	t, held := o.newThread(d, id, ordinaryUser, anyNode), map[place]file.Ino{}
	for retry.Sleep(ctx, d.upTo(pick(d, 50*time.Millisecond, time.Second, 3*time.Second))) {
		for p, ino := range held { // first, since they do not wait for a paused daemon
			if !o.lookThrough(t, ino) {
				delete(held, p)
			}
		}
		for _, p := range o.places[d.below(len(o.places)):] {
			if ino := o.lookAt(t, p, all); ino != 0 && d.oneIn(8) {
				held[p] = ino
			}
		}
	}
}

// lookThrough tells whether the file is still there.
func (o *oldFiles) lookThrough(t *thread, ino file.Ino) bool {
	var from int
	o.locked(func() { from = o.sizeOf[ino].settled })
	size, st := t.fstat(ino)
	o.locked(func() {
		if r := o.sizeOf[ino]; st.Ok() && !r.allows(from, size) {
			o.fail(t, "fstat of %v shows the size %d, want one of %v", ino, size, r.values[from:])
		}
	})
	return st.Ok()
}

// lookAt gives the file that has a name, if there is one.
func (o *oldFiles) lookAt(t *thread, p place, all *seen) file.Ino {
	name, from, sizesFrom := o.inodeOf[p], 0, map[file.Ino]int{}
	began, generation := o.history.now(), o.policy.Generation()
	admitted := generation%2 == 0
	o.locked(func() {
		from = name.settled
		for ino, r := range o.sizeOf {
			sizesFrom[ino] = r.settled
		}
		if admitted {
			o.busy[t.dcache]++
		}
	})
	ino, size, st := t.stat(p)
	steady := o.policy.Generation() == generation
	if admitted { // it may have waited for a change until the policy refuses
		o.locked(func() {
			o.busy[t.dcache]--
			o.used[t.dcache] = o.history.now()
		})
	}
	if t.usedLong {
		if all.longNames.Add(1); o.history.disturbed(began, began+1) {
			all.inOutages.Add(1)
		}
	}
	if st == fuse.EACCES && (!steady || o.policy.refuses()) {
		all.refusals.Add(1)
		return 0
	} else if o.checkStatus(t, "stat "+p.Name, began, st); !st.Ok() {
		return 0
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	shortEnded := o.busy[t.dcache] == 0 && began > max(o.refused, o.used[t.dcache])+kernelcache.KeptMost
	switch onHost := t.conn.name == t.conn.node.String(); {
	case steady && !admitted && onHost && shortEnded:
		o.fail(t, "stat %s succeeds although the policy refuses", p.Name)
	case !name.allows(from, uint64(ino)):
		o.fail(t, "stat %s, begun at %v, finds inode %d, want one of %v", p.Name, began, ino, name.values[from:])
	case ino != 0 && !o.sizeOf[ino].allows(sizesFrom[ino], size):
		o.fail(t, "stat %s, begun at %v, shows the size %d of %v", p.Name, began, size, o.sizeOf[ino].values)
	}
	return ino
}
