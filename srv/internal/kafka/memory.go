package kafka

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"
)

// A pool is memory that clients can hold for long, by sending or reading slowly. One user gets at most half of it.
type pool struct {
	sizeBytes int64
	all       *semaphore.Weighted

	mu     sync.Mutex
	byUser map[uint32]*semaphore.Weighted
}

func newPool(sizeBytes int64) *pool {
	return &pool{sizeBytes: sizeBytes, all: semaphore.NewWeighted(sizeBytes), byUser: map[uint32]*semaphore.Weighted{}}
}

func (p *pool) shareOf(uid uint32) share {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byUser[uid] == nil {
		p.byUser[uid] = semaphore.NewWeighted(p.sizeBytes / 2)
	}
	return share{own: p.byUser[uid], all: p.all}
}

// A share is a user's part of a pool. Its methods are those of a semaphore.
type share struct{ own, all *semaphore.Weighted }

func (s share) Acquire(ctx context.Context, n int64) error {
	if err := s.own.Acquire(ctx, n); err != nil {
		return err
	}
	err := s.all.Acquire(ctx, n)
	if err != nil {
		s.own.Release(n)
	}
	return err
}

func (s share) TryAcquire(n int64) bool {
	if !s.own.TryAcquire(n) {
		return false
	}
	ok := s.all.TryAcquire(n)
	if !ok {
		s.own.Release(n)
	}
	return ok
}

func (s share) Release(n int64) {
	s.all.Release(n)
	s.own.Release(n)
}
