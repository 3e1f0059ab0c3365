package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

const (
	// By default a backup has pack writers only if it is too large and too fast for one process.
	minDispatchBytes = 4 * dc.GiB
	minDispatchRate  = 256 * dc.MiB
	defaultWriters   = 32

	sharesPerWriter = 2    // at a time, so that one is read while the other is uploaded
	sharesAhead     = 8    // for each writer: how far the others get beyond a share that is late
	maxShareBlocks  = 8192 // new and reused; a share ends with the batch that reaches this
	shareAttempts   = 3    // after these, this process stores a share itself

	probeTimeout = 15 * time.Second
	shareTimeout = 5 * time.Minute
	firstPause   = 10 * time.Minute // of a writer that has failed; it doubles with each failure
	maxPause     = 4 * time.Hour
)

// A PackWriter runs [StoreShare] on some node.
type PackWriter struct {
	Name string
	// Store is called concurrently, and must return when ctx ends.
	Store func(ctx context.Context, share *cutpb.Share) (*cutpb.StoredShare, error)
}

// A dispatcher gives shares to pack writers. What they do not store is left to this process.
type dispatcher struct {
	*creation
	packBytes, shareBytes int

	mu      sync.Mutex
	writers []*writerState // the list does not change
	freed   chan struct{}  // closed and replaced when a writer has ended a share
}

type writerState struct {
	PackWriter
	running     int
	pause       time.Duration
	pausedUntil time.Time
}

// newDispatcher returns nil if this process is to store all blocks itself.
func (c *creation) newDispatcher(ctx context.Context, plan blockPlan) *dispatcher {
	modest := plan.newBytes < minDispatchBytes || c.cfg.Rate > 0 && c.cfg.Rate < minDispatchRate
	if c.cfg.FindWriters == nil || c.cfg.Writers == 1 || c.cfg.Writers == 0 && modest ||
		plan.newBytes < c.sizes.minPackBytes {
		return nil
	}
	d := &dispatcher{creation: c, packBytes: c.sizes.packBytes(plan.allBytes), freed: make(chan struct{})}
	able, problem := d.probe(ctx)
	if problem != nil && len(able) < c.cfg.Writers && ctx.Err() == nil {
		c.warn("the backup has %d of %d writers: %v", max(len(able), 1), c.cfg.Writers, problem)
	}
	if len(able) < 2 {
		return nil
	}
	d.writers = able[:min(len(able), cmp.Or(c.cfg.Writers, defaultWriters))]
	// A share is whole packs, and small enough that each writer gets several.
	bytes := min(plan.newBytes/int64(sharesAhead*len(d.writers)), c.sizes.maxPackBytes)
	d.shareBytes = max(int(bytes)/d.packBytes, 1) * d.packBytes
	return d
}

// probe gives each writer an empty share. It returns those that find the repository, and the first other's reason.
func (d *dispatcher) probe(ctx context.Context) (able []*writerState, problem error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	found, problem := d.cfg.FindWriters(ctx)
	errs := make([]error, len(found))
	var probes sync.WaitGroup
	for i, w := range found {
		probes.Go(func() { _, errs[i] = w.Store(ctx, d.request(new(share))) })
	}
	probes.Wait()
	for i, w := range found {
		if errs[i] == nil {
			able = append(able, &writerState{PackWriter: w})
		} else if problem == nil {
			problem = fmt.Errorf("%s: %w", w.Name, errs[i])
		}
	}
	return able, problem
}

func (d *dispatcher) request(s *share) *cutpb.Share {
	return &cutpb.Share{
		Repository: d.repo.ID(), Recipients: d.cfg.Recipients, PackBytes: int64(d.packBytes), Frames: s.frames(),
	}
}

// after emits the batches of produce in their order, each when the writers have stored it or have failed to.
func (d *dispatcher) after(produce producer[*blockBatch]) producer[*blockBatch] {
	gather := func(ctx context.Context, emit func(*share) error) error {
		s := new(share)
		err := produce(ctx, func(b *blockBatch) (err error) {
			s.batches, s.blocks, s.newBytes = append(s.batches, b), s.blocks+len(b.blocks), s.newBytes+b.newBytes
			if s.newBytes >= d.shareBytes || s.blocks >= maxShareBlocks {
				err, s = emit(s), new(share)
			}
			return err
		})
		if err != nil {
			return err
		}
		return emit(s)
	}
	return func(ctx context.Context, emit func(*blockBatch) error) error {
		return inWindow(ctx, sharesAhead*len(d.writers), gather, d.store, func(s *share) error {
			for i, batch := range s.batches {
				s.batches[i] = nil // or the share would keep its buffers alive
				if err := emit(batch); err != nil {
					return err
				}
			}
			return nil
		})
	}
}

// store offers a share to a few writers in turn. It fails only if ctx ends.
func (d *dispatcher) store(ctx context.Context, s *share) error {
	if int64(s.newBytes) < d.sizes.minPackBytes { // this process gathers such blocks into whole packs
		return nil
	}
	for range shareAttempts {
		w := d.acquire(ctx)
		if w == nil {
			break
		}
		err := d.storeOn(ctx, w, s)
		if ctx.Err() != nil {
			break
		}
		if paused := d.release(w, err != nil); paused {
			d.warn("the writer on %s has failed, so its blocks are written elsewhere: %v", w.Name, err)
		}
		if err == nil {
			break
		}
	}
	return context.Cause(ctx)
}

// acquire waits for the least busy writer. It returns nil if all are paused, or ctx has ended.
func (d *dispatcher) acquire(ctx context.Context) *writerState {
	for {
		d.mu.Lock()
		var best *writerState
		for _, w := range d.writers {
			if !time.Now().Before(w.pausedUntil) && (best == nil || w.running < best.running) {
				best = w
			}
		}
		free, freed := best != nil && best.running < sharesPerWriter, d.freed
		if free {
			best.running++
		}
		d.mu.Unlock()
		if free || best == nil {
			return best
		}
		select {
		case <-freed:
		case <-ctx.Done():
			return nil
		}
	}
}

// release tells whether it has begun a pause.
func (d *dispatcher) release(w *writerState, failed bool) (paused bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	w.running--
	close(d.freed)
	d.freed = make(chan struct{})
	if !failed || time.Now().Before(w.pausedUntil) {
		return false
	}
	w.pause = retry.Backoff{First: firstPause, Max: maxPause}.After(w.pause)
	w.pausedUntil = time.Now().Add(w.pause)
	return true
}

func (d *dispatcher) storeOn(ctx context.Context, w *writerState, s *share) error {
	if err := d.limiter.Wait(ctx, s.newBytes); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, shareTimeout)
	defer cancel()
	stored, err := w.Store(ctx, d.request(s))
	if err != nil {
		return err
	}
	packs, ok := s.packsOf(stored)
	if !ok {
		return errors.New("its answer does not fit the request")
	}
	// The writer may see a copy of the repository, which has the same id.
	if len(packs) > 0 {
		if _, err := d.repo.store.ReadAt(ctx, packs[len(packs)-1].Name, make([]byte, 1), 0); err != nil {
			return fmt.Errorf("what it wrote cannot be read from here: %w", err)
		}
	}
	s.accept(stored, packs)
	for _, p := range packs {
		d.cfg.Progress.Done.Add(p.Bytes)
	}
	return nil
}
