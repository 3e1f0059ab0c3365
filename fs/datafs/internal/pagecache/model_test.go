package pagecache

import (
	"bytes"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"testing"

	"missingos/fs/datafs/internal/twins"
)

// The model has a file, a kernel for each connection, and threads that make calls as datafs answers them. A seed
// interleaves the steps of the threads. Each thread counts up in a byte of its own in each page, so a byte that is too
// small is stale or undone.
const (
	modelPages   = 2
	modelThreads = 8
	modelCalls   = 12 // of each thread
)

type model struct {
	t       *testing.T
	seed    uint64
	random  *rand.Rand
	file    File[*kernel]
	store   twins.Store
	kernels []*kernel

	version        uint64
	content, acked [modelPages][]byte // as reads show it; as of the calls that have returned
	stored         [modelPages][]byte // through mappings
	size           int                // counts the times that the file has grown
}

type kernel struct {
	*Conn[*kernel]
	handle        Handle
	pages         [modelPages][]byte // nil: not cached
	dirty, locked [modelPages]bool
	size          int
	writing       bool
}

type thread struct {
	*model
	id    int
	k     *kernel // nil on another node
	pause func()
}

func TestPagesAreNeverStaleAndUndoNothing(t *testing.T) {
	for seed := range uint64(1500) {
		newModel(t, seed).run()
	}
}

func newModel(t *testing.T, seed uint64) *model {
	m := &model{t: t, seed: seed, random: rand.New(rand.NewPCG(seed, 0)), version: 1}
	m.file.Saw(m.version)
	for i := range modelPages {
		m.content[i], m.acked[i], m.stored[i] = newPage(), newPage(), newPage()
	}
	kinds := []Handle{
		{Bypasses: true},
		{Cached: true},
		{Writes: true, Maps: true},
		{Writes: true, Maps: true, Cached: true},
		{Writes: true, Maps: true, Bypasses: true},
		{Writes: true, Bypasses: true},
	}
	for range 1 + m.random.IntN(3) {
		k := &kernel{handle: kinds[m.random.IntN(len(kinds))]}
		k.Conn = m.file.Open(k, k.handle, &m.store)
		m.kernels = append(m.kernels, k)
	}
	return m
}

// newPage has a byte for each thread's writes, and one for its stores.
func newPage() []byte { return make([]byte, 2*modelThreads) }

func (m *model) failf(format string, args ...any) {
	m.t.Helper()
	m.t.Fatalf("seed %d: %s", m.seed, fmt.Sprintf(format, args...))
}

func (m *model) run() {
	var running []func() (struct{}, bool)
	for id := range modelThreads {
		th := &thread{model: m, id: id, k: m.kernels[id%len(m.kernels)]}
		if id == modelThreads-1 && m.seed%2 == 0 {
			th.k = nil
		}
		next, _ := iter.Pull(func(yield func(struct{}) bool) {
			th.pause = func() { yield(struct{}{}) }
			for range modelCalls {
				th.call(m.random.IntN(modelPages))
			}
		})
		running = append(running, next)
	}
	for len(running) > 0 {
		i := m.random.IntN(len(running))
		if _, more := running[i](); !more {
			running = slices.Delete(running, i, i+1)
		}
		m.check()
	}
	last := &thread{model: m, pause: func() {}}
	last.collectStores(nil)
	for i := range modelPages {
		if !covers(m.content[i], m.stored[i]) {
			m.failf("page %d is %v, which lacks the stores %v", i, m.content[i], m.stored[i])
		}
	}
}

func covers(page, least []byte) bool {
	return slices.EqualFunc(page, least, func(has, want byte) bool { return has >= want })
}

// check has rules 1 and 3.
func (m *model) check() {
	for i := range modelPages {
		if !covers(m.content[i], m.acked[i]) {
			m.failf("page %d is %v, which has undone %v", i, m.content[i], m.acked[i])
		}
		for _, k := range m.kernels {
			if k.pages[i] != nil && !covers(k.pages[i], m.acked[i]) {
				m.failf("%+v has page %d as %v, which lacks %v", k.handle, i, k.pages[i], m.acked[i])
			}
		}
	}
}

func (th *thread) call(page int) {
	th.pause()
	switch choice := th.random.IntN(6); {
	case th.k == nil:
		th.writeElsewhere(page)
	case choice == 0: // the buffered writes are published
		th.file.Advance(th.version, th.version+1)
		th.version++
		th.file.Saw(th.version)
	case choice == 1:
		th.evict(th.k, page)
	case choice == 2 && th.k.handle.Maps:
		th.fault(page)
		th.stored[page][modelThreads+th.id]++
		th.k.pages[page][modelThreads+th.id], th.k.dirty[page] = th.stored[page][modelThreads+th.id], true
	case choice <= 4 && th.k.handle.Writes:
		th.write(page)
	default:
		th.fault(page)
	}
}

func (th *thread) await(done func() bool) {
	for !done() {
		th.pause()
	}
}

func offsetOf(page int) int64 { return int64(page) * pageBytes }

func (th *thread) fault(page int) {
	k := th.k
	th.await(func() bool { return !k.locked[page] })
	if k.pages[page] != nil {
		return
	}
	k.locked[page] = true
	th.pause()
	races := k.Fill(Use{uint32(th.id + 1), offsetOf(page), offsetOf(page + 1)})
	th.pause()
	data := bytes.Clone(th.content[page])
	th.pause()
	k.Twins.Gave(offsetOf(page), data, k.NeedsTwins() || k.Mappable() && races)
	k.pages[page], k.locked[page] = data, false
}

// evict writes a page back and removes it.
func (th *thread) evict(k *kernel, page int) {
	th.await(func() bool { return !k.locked[page] })
	if k.dirty[page] {
		k.Twins.Merge(th.content[page], offsetOf(page), k.pages[page], nil, false)
		th.file.Changed(k.Conn, true, false)
		k.Twins.Wrote(offsetOf(page), k.pages[page], true, k.NeedsTwins())
	}
	k.pages[page], k.dirty[page] = nil, false
}

func (th *thread) write(page int) {
	k, value, grows := th.k, th.acked[page][th.id]+1, th.random.IntN(3) == 0
	th.await(func() bool { return !k.writing && !k.locked[page] })
	k.writing = true
	route := Through
	if k.handle.Bypasses {
		route = []Route{Around, Removed}[th.random.IntN(2)]
	}
	if route == Removed {
		th.evict(k, page)
	} else if route == Through && k.pages[page] != nil {
		k.pages[page][th.id] = value
	}
	th.pause()
	off := offsetOf(page) + int64(th.id)
	applied, raced := k.BeginWrite(Use{uint32(th.id + 1), off, off + 1}, route)
	if raced && route == Through {
		k.Twins.Complete(offsetOf(page), th.content[page])
	}
	th.collectStores(k.Conn)
	th.pause()
	checkSizes := th.change(page, value, grows)
	size := th.size
	th.file.Changed(k.Conn, applied, grows)
	th.pause()
	th.catchUp(th.file.Outdated(k.Conn)...)
	raced = applied && k.EndWrite()
	if route == Through && !raced {
		k.Twins.Wrote(off, []byte{value}, false, k.NeedsTwins())
	} else if k.LacksOwnChange() {
		th.catchUp(k.Conn)
	}
	if grows {
		k.size = max(k.size, size)
	}
	k.writing, th.acked[page][th.id] = false, value
	checkSizes()
}

func (th *thread) writeElsewhere(page int) {
	th.file.Share()
	th.collectStores(nil)
	value := th.acked[page][th.id] + 1
	checkSizes := th.change(page, value, true)
	th.version++
	th.file.Saw(th.version)
	th.pause()
	th.catchUp(th.file.Outdated(nil)...)
	th.acked[page][th.id] = value
	checkSizes()
}

// change changes the file, and gives what checks the sizes when the call returns.
func (th *thread) change(page int, value byte, grows bool) (checkSizes func()) {
	th.content[page][th.id] = value
	if !grows {
		return func() {}
	}
	th.size++
	size, mapping := th.size, slices.DeleteFunc(slices.Clone(th.kernels), func(k *kernel) bool { return !k.Follows() })
	return func() {
		for _, k := range mapping {
			if k.size < size {
				th.failf("%+v has the size %d, want %d", k.handle, k.size, size)
			}
		}
	}
}

func (th *thread) collectStores(by *Conn[*kernel]) {
	for _, c := range th.file.WithStores(by) {
		fills := c.Fills()
		th.dropUnless(c.Key, func() bool { return c.HasDropped(fills) })
	}
}

func (th *thread) catchUp(conns ...*Conn[*kernel]) {
	for _, c := range conns {
		state := c.Present()
		th.dropUnless(c.Key, func() bool { return c.Has(state) })
	}
}

func (th *thread) dropUnless(k *kernel, needless func() bool) {
	th.await(func() bool { return needless() || len(k.Turn) == 0 })
	if needless() {
		return
	}
	k.Turn <- struct{}{}
	for again := true; again; {
		drop := k.BeginDrop()
		th.pause()
		if th.random.IntN(10) == 0 { // it fails, and is tried again
			k.EndDrop(drop, false)
			again = !needless()
			continue
		}
		if !k.Withholds() {
			k.size = th.size
		}
		for page := range modelPages {
			th.pause()
			th.evict(k, page)
		}
		th.pause()
		k.Dropped(drop)
		again = k.EndDrop(drop, true)
	}
	<-k.Turn
}
