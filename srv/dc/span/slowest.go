package span

import (
	"slices"
	"sort"
	"sync"
	"sync/atomic"
)

const (
	// MaxSlowestOps is how many of its slowest operations a task keeps while it runs, and while it is one of the
	// MaxWholeTasks that have ended last. After that it keeps MinSlowestOps.
	MaxSlowestOps = 200
	MinSlowestOps = 16
	MaxWholeTasks = 256
)

// slowestOps are those of one task. Unlike in the ring of recent operations, other tasks cannot push them out.
type slowestOps struct {
	floor atomic.Int64 // a time.Duration; most operations are below it, and take no lock

	mu      sync.Mutex
	ops     []*Op // the slowest first
	trimmed bool
}

func (t *Task) slowestOps() *slowestOps {
	if t.slowest.Load() == nil {
		t.slowest.CompareAndSwap(nil, &slowestOps{})
	}
	return t.slowest.Load()
}

func (s *slowestOps) offer(op *Op) {
	if int64(op.Took) < s.floor.Load() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.trimmed {
		return
	}
	at := sort.Search(len(s.ops), func(i int) bool { return s.ops[i].Took < op.Took })
	if s.ops = slices.Insert(s.ops, at, new(*op)); len(s.ops) > MaxSlowestOps {
		s.ops = slices.Delete(s.ops, MaxSlowestOps, len(s.ops))
		s.floor.Store(int64(s.ops[MaxSlowestOps-1].Took) + 1)
	}
}

func (s *slowestOps) trim() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ops, s.trimmed = slices.Clone(s.ops[:min(len(s.ops), MinSlowestOps)]), true
}

// Slowest returns the slowest operations of the task, the slowest first.
func (t *Task) Slowest() []Op {
	s := t.slowestOps()
	s.mu.Lock()
	defer s.mu.Unlock()
	ops := make([]Op, len(s.ops))
	for i, op := range s.ops {
		ops[i] = *op
	}
	return ops
}
