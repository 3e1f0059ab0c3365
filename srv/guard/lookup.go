package guard

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
)

const (
	// fetchTimeout bounds one question to a leader.
	fetchTimeout = 2 * time.Second
	// fetchEvery is the least time between two questions, however many nodes make false claims.
	fetchEvery = 10 * time.Millisecond
)

// A lookup caches a list of records for each node. One question is under way at a time, for all nodes that need one.
type lookup[T any] struct {
	ask    func(ctx context.Context, nodes []uint64) ([]T, error)
	nodeOf func(T) uint64
	wake   chan struct{} // holds a token while next is set
	ended  chan struct{}

	mu     sync.Mutex
	known  map[uint64]answer[T]
	next   *question[T] // that has not been sent yet, or nil
	pruned time.Time
}

type answer[T any] struct {
	records    []T
	asked      time.Time
	refreshing bool
}

// A question is for several nodes. Its results are set before done is closed.
type question[T any] struct {
	nodes   map[uint64]bool
	done    chan struct{}
	records map[uint64][]T
	err     error
}

func newLookup[T any](ask func(context.Context, []uint64) ([]T, error), nodeOf func(T) uint64) *lookup[T] {
	return &lookup[T]{
		ask: ask, nodeOf: nodeOf, wake: make(chan struct{}, 1), ended: make(chan struct{}),
		known: map[uint64]answer[T]{},
	}
}

// find returns the first of a node's records that matches. That there is none is never taken from the cache.
func (l *lookup[T]) find(ctx context.Context, node dc.NodeID, match func(T) bool) (_ T, found bool, err error) {
	records, _ := l.cached(node)
	i := slices.IndexFunc(records, match)
	if i < 0 {
		records, err = l.fetch(ctx, node)
		i = slices.IndexFunc(records, match)
	}
	if i < 0 {
		return *new(T), false, err
	}
	return records[i], true, nil
}

// cached returns what was asked for within dc.StandingTTL. After half of that time it starts a refresh, so that a node
// which keeps calling never waits.
func (l *lookup[T]) cached(node dc.NodeID) ([]T, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	a := l.known[uint64(node)]
	age := time.Since(a.asked)
	if age >= dc.StandingTTL {
		return nil, false
	}
	if age >= dc.StandingTTL/2 && !a.refreshing {
		a.refreshing = true
		l.known[uint64(node)] = a
		l.enqueueLocked(node)
	}
	return a.records, true
}

// fetch returns the answer to a question that is sent after the call began.
func (l *lookup[T]) fetch(ctx context.Context, node dc.NodeID) ([]T, error) {
	l.mu.Lock()
	q := l.enqueueLocked(node)
	l.mu.Unlock()
	select {
	case <-q.done:
		return q.records[uint64(node)], q.err
	case <-l.ended:
		return nil, dc.Errorf(dc.Unavailable, "", "", "this node is shutting down")
	case <-ctx.Done():
		return nil, dc.Wrap(ctx.Err(), "", "")
	}
}

func (l *lookup[T]) enqueueLocked(node dc.NodeID) *question[T] {
	if l.next == nil {
		l.next = &question[T]{nodes: map[uint64]bool{}, done: make(chan struct{}), records: map[uint64][]T{}}
		l.wake <- struct{}{}
	}
	l.next.nodes[uint64(node)] = true
	return l.next
}

func (l *lookup[T]) run(ctx context.Context) {
	defer close(l.ended)
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.wake:
		}
		l.mu.Lock()
		q := l.next
		l.next = nil
		l.mu.Unlock()
		rest := time.After(fetchEvery)
		l.answer(ctx, q)
		select {
		case <-ctx.Done():
			return
		case <-rest:
		}
	}
}

func (l *lookup[T]) answer(ctx context.Context, q *question[T]) {
	defer close(q.done)
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	asked := time.Now()
	records, err := l.ask(ctx, slices.Collect(maps.Keys(q.nodes)))
	if err != nil {
		q.err = dc.Errorf(dc.Unavailable, "", "", "cannot find out for whom the calling worker may speak: %v", err)
		return
	}
	for _, r := range records {
		q.records[l.nodeOf(r)] = append(q.records[l.nodeOf(r)], r)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if asked.Sub(l.pruned) > time.Minute {
		l.pruned = asked
		maps.DeleteFunc(l.known, func(_ uint64, a answer[T]) bool { return asked.Sub(a.asked) > dc.StandingTTL })
	}
	for node := range q.nodes {
		l.known[node] = answer[T]{records: q.records[node], asked: asked}
	}
}
