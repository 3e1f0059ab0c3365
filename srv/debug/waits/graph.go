package waits

import "slices"

// A vertex of the wait-for graph is a thread, a process or a hold. It is stuck if all the vertices that it points to
// are, since any of them could end its wait. A thread that waits for a lock is stuck if any hold in its way is.
type vertex struct {
	thread  *thread // nil for the other kinds
	next    []*vertex
	earlier []*vertex // that point to it
	free    bool      // it is not stuck
	// needs is how many more of next must turn out to be free for it to be.
	needs int

	order, low, component int // of Tarjan's algorithm; 0 until set
}

// An edge of a cycle is a thread that waits for a lock or a socket, and the next thread on the cycle.
type edge struct{ from, to *thread }

// A graph has what two snapshots have in common. All of that was true at any moment between their rounds.
type graph struct {
	before, now *snapshot
	all         []*vertex
	threads     map[*thread]*vertex
	processes   map[id]*vertex
	holds       map[holdKey]*vertex // nil for a hold of before that has no vertex yet
	visited     int                 // by Tarjan's algorithm
}

// findCycles returns a cycle for each set of threads that wait for each other, and that the job waits for. Nothing
// outside a deadlock can end it. A suspect has a member that some other thread or process could still set free.
func findCycles(before, now *snapshot) (deadlocks, suspects [][]edge) {
	g := &graph{
		before: before, now: now,
		threads: map[*thread]*vertex{}, processes: map[id]*vertex{}, holds: map[holdKey]*vertex{},
	}
	for _, holds := range before.holds {
		for _, h := range holds {
			g.holds[h.key()] = nil
		}
	}
	for _, p := range now.jobProcesses() {
		g.process(id{p.node, p.Pid})
	}
	g.reduce()
	deadlocks = g.cycles(func(v *vertex) bool { return !v.free }, func([]edge) bool { return true })
	suspects = g.cycles(func(v *vertex) bool { return v.free }, isSuspect)
	return deadlocks, suspects
}

// isSuspect leaves out contention within one task or for one lock, and peers that are merely silent.
func isSuspect(cycle []edge) bool {
	first := cycle[0].from
	has := func(match func(*thread) bool) bool {
		return slices.ContainsFunc(cycle, func(e edge) bool { return match(e.from) })
	}
	return has(func(t *thread) bool { return t.Lock != nil }) &&
		has(func(t *thread) bool { return t.Object != first.Object || t.Lock.GetStart() != first.Lock.GetStart() }) &&
		has(func(t *thread) bool { return t.of.name().brief() != first.of.name().brief() })
}

func (g *graph) newVertex() *vertex {
	v := &vertex{needs: 1}
	g.all = append(g.all, v)
	return v
}

func (v *vertex) link(to *vertex) { v.next, to.earlier = append(v.next, to), append(to.earlier, v) }

func (g *graph) linkProcesses(v *vertex, node string, pids []uint32) {
	for _, pid := range pids {
		v.link(g.process(id{node, pid}))
	}
}

func (g *graph) process(pid id) *vertex {
	if v := g.processes[pid]; v != nil {
		return v
	}
	v := g.newVertex()
	g.processes[pid] = v
	if p := g.now.processes[pid]; p != nil {
		for _, t := range p.Threads {
			v.link(g.thread(g.now.threads[id{p.node, t.Id}]))
		}
	}
	return v
}

func (g *graph) thread(t *thread) *vertex {
	if v := g.threads[t]; v != nil {
		return v
	}
	v := g.newVertex()
	g.threads[t], v.thread, v.free = v, t, t.Uncertain
	was := g.before.threads[id{t.of.node, t.Id}]
	if was == nil || was.Kind != t.Kind || was.Version != t.Version {
		return v
	}
	g.linkProcesses(v, t.of.node, t.Wakers)
	for _, socket := range t.Sockets {
		old, peer := g.before.endpoints[peerOf(socket)], g.now.endpoints[peerOf(socket)]
		if old != nil && peer != nil && old.Socket.GetIdle() && peer.Socket.GetIdle() && socket.Idle {
			g.linkProcesses(v, peer.node, peer.Pids)
		}
	}
	for _, h := range g.now.obstacles(t) {
		if _, lasted := g.holds[h.key()]; lasted && len(h.Releasers) > 0 {
			v.link(g.hold(h))
			v.needs = len(v.next)
		}
	}
	return v
}

func (g *graph) hold(h *hold) *vertex {
	if v := g.holds[h.key()]; v != nil {
		return v
	}
	v := g.newVertex()
	g.holds[h.key()] = v
	if t := g.now.threads[id{h.node, h.Thread}]; t != nil {
		v.link(g.thread(t))
	} else {
		g.linkProcesses(v, h.node, h.Releasers)
	}
	return v
}

// reduce marks the vertices that can go on: those that wait for nothing, and then those that wait for them.
func (g *graph) reduce() {
	var free []*vertex
	for _, v := range g.all {
		if v.free = v.free || len(v.next) == 0; v.free {
			free = append(free, v)
		}
	}
	for i := 0; i < len(free); i++ {
		for _, v := range free[i].earlier {
			if v.needs--; v.needs == 0 && !v.free {
				v.free, free = true, append(free, v)
			}
		}
	}
}

// maxSearches is from how many threads of a component an acceptable cycle is looked for.
const maxSearches = 16

// cycles returns an acceptable cycle for each strongly connected component of the vertices that match.
func (g *graph) cycles(match func(*vertex) bool, accept func([]edge) bool) (cycles [][]edge) {
	g.markComponents(match)
	searches := map[int]int{}
	for _, v := range g.all {
		if !match(v) || !v.isStep() || searches[v.component] == maxSearches {
			continue
		}
		searches[v.component]++
		if cycle := v.shortestCycle(); cycle != nil && accept(cycle) {
			cycles, searches[v.component] = append(cycles, cycle), maxSearches
		}
	}
	return cycles
}

// isStep tells the waits that a cycle is reported by. The others only connect them.
func (v *vertex) isStep() bool {
	return v.thread != nil && (v.thread.Lock != nil || len(v.thread.Sockets) == 1)
}

// markComponents is Tarjan's algorithm for strongly connected components.
func (g *graph) markComponents(match func(*vertex) bool) {
	var stack []*vertex
	var visit func(*vertex)
	visit = func(v *vertex) {
		g.visited++
		v.order, v.low = g.visited, g.visited
		height := len(stack)
		stack = append(stack, v)
		for _, w := range v.next {
			if match(w) && w.order == 0 {
				visit(w)
			}
			if match(w) && w.component == 0 {
				v.low = min(v.low, w.low)
			}
		}
		if v.low == v.order {
			for _, w := range stack[height:] {
				w.component = v.order
			}
			stack = stack[:height]
		}
	}
	for _, v := range g.all {
		if match(v) && v.order == 0 {
			visit(v)
		}
	}
}

// shortestCycle returns nil if v is on none.
func (v *vertex) shortestCycle() (cycle []edge) {
	towards := map[*vertex]*vertex{} // the next vertex on the shortest way to v
	for queue := []*vertex{v}; len(queue) > 0 && towards[v] == nil; queue = queue[1:] {
		for _, w := range queue[0].earlier {
			if w.component == v.component && towards[w] == nil {
				towards[w], queue = queue[0], append(queue, w)
			}
		}
	}
	for at := v; towards[at] != nil && (at != v || cycle == nil); at = towards[at] {
		if at.isStep() {
			to := towards[at]
			for to.thread == nil {
				to = towards[to]
			}
			cycle = append(cycle, edge{at.thread, to.thread})
		}
	}
	return cycle
}
