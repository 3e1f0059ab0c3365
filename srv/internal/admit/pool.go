package admit

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"
)

// A Pool is memory, or a number of calls, that clients can hold for long. One user gets at most half of it.
type Pool struct {
	size int64
	all  *semaphore.Weighted

	mu     sync.Mutex
	byUser map[uint32]*semaphore.Weighted
}

// NewPool makes a pool.
func NewPool(size int64) *Pool {
	return &Pool{size: size, all: semaphore.NewWeighted(size), byUser: map[uint32]*semaphore.Weighted{}}
}

// ShareOf returns the part of a user.
func (p *Pool) ShareOf(uid uint32) Share {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byUser[uid] == nil {
		p.byUser[uid] = semaphore.NewWeighted(p.size / 2)
	}
	return Share{own: p.byUser[uid], all: p.all}
}

// A Share is a user's part of a pool. Its methods are those of a semaphore.
type Share struct{ own, all *semaphore.Weighted }

// Acquire waits for n units until ctx ends.
func (s Share) Acquire(ctx context.Context, n int64) error {
	if err := s.own.Acquire(ctx, n); err != nil {
		return err
	}
	err := s.all.Acquire(ctx, n)
	if err != nil {
		s.own.Release(n)
	}
	return err
}

// TryAcquire takes n units if they are free.
func (s Share) TryAcquire(n int64) bool {
	if !s.own.TryAcquire(n) {
		return false
	}
	ok := s.all.TryAcquire(n)
	if !ok {
		s.own.Release(n)
	}
	return ok
}

// Release returns n units.
func (s Share) Release(n int64) {
	s.all.Release(n)
	s.own.Release(n)
}
