package order

import (
	"cmp"
	"container/heap"
	"math"
	"math/big"
	"math/bits"
	"slices"
	"sort"

	"github.com/anishathalye/porcupine"
)

// Never is the return time of an operation whose outcome is unknown.
const Never = math.MaxInt64

// leastEffort is the number of steps that an answer gets at first.
const leastEffort = 16

// Find looks for an order of one partition's operations that the model accepts. States are compared with ==.
// The result is Unknown after maxSteps, so it does not depend on the machine's speed. Unless it is Ok, stuck is the
// first answer that no order has explained.
func Find(
	model porcupine.Model, ops []porcupine.Operation, maxSteps int,
) (result porcupine.CheckResult, stuck porcupine.Operation) {
	s := newSearch(model, ops)
	s.add(0, prefix{state: model.Init(), early: new(big.Int), used: new(big.Int)})
	// The cause of a dead end is mostly near, so each stage gets steps in inverse proportion to its distance.
	for effort := leastEffort; s.reached < len(s.answered); {
		front := s.reached
		if s.queued == 0 {
			return porcupine.Illegal, s.answered[front]
		} else if maxSteps <= 0 {
			return porcupine.Unknown, s.answered[front]
		}
		for at := max(0, front-effort); at <= front; at++ {
			for n := effort / (1 + front - at); n > 0 && len(s.stages[at].queue) > 0; n-- {
				s.step(at)
				maxSteps--
			}
		}
		effort *= 2
		if s.reached > front {
			effort = leastEffort
		}
	}
	return porcupine.Ok, stuck
}

type search struct {
	model    porcupine.Model
	answered []porcupine.Operation // by return time
	unknown  []porcupine.Operation // by call time
	stages   []stage               // one for each of answered
	reached  int                   // the most answers that a prefix explains
	queued   int                   // in all stages
}

// A stage has the prefixes that contain all answered operations before its own, and not that one.
type stage struct {
	open    []int // the answered operations that are under way when its own returns, starting with that
	unknown int   // how many unknown operations were called by then
	queue   queue
	seen    map[position][]*big.Int // the values of prefix.used
}

type position struct {
	state any
	early string
}

// A prefix is the beginning of an order. Its sets are never changed.
type prefix struct {
	state any
	early *big.Int // the set of later answered operations in it, counted from its stage
	used  *big.Int // the set of unknown operations in it
	cost  int      // grows with their number and age; it decides only what is tried first
	next  int      // what to append next: 0 for each answered operation, or n for the nth latest unknown one
}

func (p prefix) nextCost() int { return p.cost + bits.Len(uint(p.next)) }

func newSearch(model porcupine.Model, ops []porcupine.Operation) *search {
	ops = slices.SortedFunc(slices.Values(ops), func(a, b porcupine.Operation) int {
		return cmp.Or(cmp.Compare(a.Return, b.Return), cmp.Compare(a.Call, b.Call))
	})
	n := sort.Search(len(ops), func(i int) bool { return ops[i].Return == Never })
	s := &search{model: model, answered: ops[:n], unknown: ops[n:], stages: make([]stage, n)}
	for i, op := range s.answered {
		s.stages[i].seen = map[position][]*big.Int{}
		s.stages[i].unknown = sort.Search(len(s.unknown), func(u int) bool { return s.unknown[u].Call > op.Return })
		for at := i; at >= 0 && s.answered[at].Return >= op.Call; at-- {
			s.stages[at].open = append(s.stages[at].open, i)
		}
	}
	return s
}

// step extends the cheapest prefix of a stage.
func (s *search) step(at int) {
	st := &s.stages[at]
	p := st.queue[0]
	if p.next < st.unknown {
		st.queue[0].next++
		heap.Fix(&st.queue, 0)
	} else {
		heap.Pop(&st.queue)
		s.queued--
	}
	extend := func(op porcupine.Operation, early, used *big.Int) {
		if ok, state := s.model.Step(p.state, op.Input, op.Output); ok {
			s.add(at, prefix{state: state, early: early, used: used, cost: p.nextCost()})
		}
	}
	if p.next == 0 {
		for _, i := range st.open {
			if p.early.Bit(i-at) == 0 {
				extend(s.answered[i], with(p.early, i-at), p.used)
			}
		}
	} else if u := st.unknown - p.next; p.used.Bit(u) == 0 {
		extend(s.unknown[u], p.early, with(p.used, u))
	}
}

func with(set *big.Int, member int) *big.Int { return new(big.Int).SetBit(set, member, 1) }

// add queues a prefix at the first answer that it lacks, unless a known prefix can be continued in all the same ways.
func (s *search) add(at int, p prefix) {
	for ; p.early.Bit(0) == 1; at++ {
		p.early = new(big.Int).Rsh(p.early, 1)
	}
	s.reached = max(s.reached, at)
	if at == len(s.stages) {
		return
	}
	st, key := &s.stages[at], position{p.state, string(p.early.Bytes())}
	var extra big.Int
	if slices.ContainsFunc(st.seen[key], func(used *big.Int) bool { return extra.AndNot(used, p.used).Sign() == 0 }) {
		return
	}
	st.seen[key] = append(st.seen[key], p.used)
	heap.Push(&st.queue, p)
	s.queued++
}

// A queue is a heap with the cheapest prefix first.
type queue []prefix

func (q *queue) Len() int           { return len(*q) }
func (q *queue) Less(i, j int) bool { return (*q)[i].nextCost() < (*q)[j].nextCost() }
func (q *queue) Swap(i, j int)      { (*q)[i], (*q)[j] = (*q)[j], (*q)[i] }
func (q *queue) Push(p any)         { *q = append(*q, p.(prefix)) }

func (q *queue) Pop() any {
	last := (*q)[len(*q)-1]
	*q = (*q)[:len(*q)-1]
	return last
}
