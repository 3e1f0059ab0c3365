package datafs

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// This file has what concerns all files that are open on a node, through any connection.

// open gives the state of an inode that is open here, or nil.
func (s *shared) open(ino file.Ino) *inode {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.inodes[ino]
}

// openInodes lists the files that are open on this node.
func (s *shared) openInodes() []*inode {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.inodes))
}

// saw corrects an attribute just heard by what this node knows better, and lets the inode's state know.
func (s *shared) saw(a file.Attr) file.Attr {
	s.quotas.Note(a)
	if n := s.open(a.Ino); n != nil {
		return n.saw(a)
	}
	return a
}

// Flush everything that has been dirty for at least age.
func (s *shared) flushAll(ctx context.Context, age time.Duration) error {
	return s.flushWhere(ctx, func(n *inode) bool { return n.dirtySince(age) })
}

func (s *shared) flushWhere(ctx context.Context, wanted func(*inode) bool) error {
	all := slices.DeleteFunc(s.openInodes(), func(n *inode) bool { return !wanted(n) })
	var first error
	var mu sync.Mutex
	var wg sync.WaitGroup
	turns := make(chan struct{}, flushWorkers)
	for _, n := range all {
		turns <- struct{}{}
		wg.Go(func() {
			defer func() { <-turns }()
			one, cancel := context.WithTimeout(ctx, dc.OpTimeout)
			defer cancel()
			if err := n.flush(one); err != nil {
				mu.Lock()
				defer mu.Unlock()
				if first == nil {
					first = err
				}
			}
		})
	}
	wg.Wait()
	return first
}

// publishDirty publishes what has been written on this node, so that a snapshot or a clone has it.
func (s *shared) publishDirty(ctx context.Context) error {
	s.recallAllStores(ctx)
	open := s.openInodes()
	dirty := slices.DeleteFunc(open, func(n *inode) bool { return !n.dirtySince(0) })
	return unlessRefused(s.publishFiles(ctx, dirty))
}

func (s *shared) publishFiles(ctx context.Context, files []*inode) error {
	if len(files) == 0 {
		return nil
	}
	done := make(chan error, 1)
	s.async.Go(func(ctx context.Context) {
		var err error
		for _, n := range files {
			err = cmp.Or(err, n.handOver(ctx))
		}
		done <- err
	})
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return dc.Errorf(dc.KindOf(ctx.Err()), "write-back", "", "waited for earlier writes: %w", ctx.Err())
	}
}

// recallAllStores is recallStores for all files that have some.
func (s *shared) recallAllStores(ctx context.Context) {
	open := s.openInodes()
	for _, n := range open {
		if n.pages.Postponed() != 0 {
			n.recallStores(ctx)
		}
	}
}
