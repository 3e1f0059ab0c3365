package block

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
)

// A DiskState says whether a disk is in use.
type DiskState string

// The states of a disk. One that is missing or hung is used again as soon as it is back. A failed one is not, since it
// may have dropped writes.
const (
	DiskOK       DiskState = "ok"
	DiskDraining DiskState = "draining"
	DiskDrained  DiskState = "drained"
	DiskOpening  DiskState = "opening"
	DiskMissing  DiskState = "missing"
	DiskHung     DiskState = "hung"
	DiskFailed   DiskState = "failed"
)

// Working tells whether the blocks of the disk can be read.
func (s DiskState) Working() bool { return s == DiskOK || s == DiskDraining || s == DiskDrained }

// A disk is a directory that the operator has named. The goroutine of [Set.watch] opens it, and again after a loss.
type disk struct {
	dir      string
	device   atomic.Pointer[device] // nil unless it works
	draining atomic.Bool
	late     atomic.Bool // the node has been running without it
	untidy   atomic.Bool // it may have blocks that another disk has too

	stop    context.CancelFunc
	settled chan struct{} // closed when the first attempt to open it has ended
	done    chan struct{}

	mu       sync.Mutex
	err      error // why it does not work; nil while it is first opened
	drainErr error
	closeErr error
}

// working returns the device, or nil.
func (k *disk) working() *device {
	d := k.device.Load()
	if d == nil {
		return nil
	}
	select {
	case <-d.lost:
		return nil
	default:
		return d
	}
}

// state also says what is wrong.
func (k *disk) state() (DiskState, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	err := k.err
	if d := k.device.Load(); d != nil {
		switch err = d.failure(); {
		case err != nil:
		case !k.draining.Load():
			return DiskOK, nil
		case d.store.lastStats().Blocks > 0:
			return DiskDraining, k.drainErr
		default:
			return DiskDrained, nil
		}
	}
	switch {
	case err == nil:
		return DiskOpening, nil
	case errors.Is(err, errMissing):
		return DiskMissing, err
	case errors.Is(err, errHung):
		return DiskHung, err
	}
	return DiskFailed, err
}

func (k *disk) note(field *error, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	*field = err
}

// startDisk begins to open a disk. With create, a directory without a store gets one.
func (s *Set) startDisk(dir string, draining, create bool) *disk {
	ctx, cancel := context.WithCancel(context.Background())
	k := &disk{dir: dir, stop: cancel, settled: make(chan struct{}), done: make(chan struct{})}
	k.draining.Store(draining)
	go s.watch(ctx, k, create)
	return k
}

// watch keeps a disk open until ctx ends or the disk fails.
func (s *Set) watch(ctx context.Context, k *disk, create bool) {
	defer close(k.done)
	settle := sync.OnceFunc(func() { close(k.settled) })
	defer settle()
	for first := true; ; first = false {
		d := newDevice(k.dir)
		err := s.openDevice(d, create && first)
		if err == nil {
			if !first {
				s.cfg.Log.Info("a disk is back", "dir", k.dir)
			}
			k.device.Store(d)
			if !first || k.late.Load() {
				chans.Wake(s.losses)
			}
			s.tidyLater(k)
			settle()
			err = s.supervise(ctx, d)
		}
		k.note(&k.err, err)
		if worked := k.device.Swap(nil) != nil; ctx.Err() == nil && (worked || first) {
			s.cfg.Log.Error("a disk is lost, and its blocks are copied from other nodes", "dir", k.dir, "err", err)
			chans.Wake(s.losses)
		}
		settle()
		d.lose(err)
		closed := d.close()
		if ctx.Err() != nil {
			if errors.Is(err, errClosed) {
				k.note(&k.closeErr, closed)
			}
			return
		}
		if !errors.Is(err, errMissing) && !errors.Is(err, errHung) || !retry.Sleep(ctx, probeTicks*tickEvery) {
			return
		}
	}
}

func (s *Set) openDevice(d *device, create bool) error {
	if s.cfg.CheckDir != nil {
		if err := s.cfg.CheckDir(d.dir); err != nil {
			return err
		}
	}
	cfg := s.cfg.Config
	cfg.ReserveBytes, cfg.Full, cfg.CachedBytes = 0, nil, nil // those are about the node's own disk
	return d.open(cfg, s.cfg.Owner, create)
}

// supervise times the calls of a device and probes it, and returns why it is lost.
func (s *Set) supervise(ctx context.Context, d *device) error {
	tick := time.NewTicker(tickEvery)
	defer tick.Stop()
	var busy atomic.Bool
	for ticks := 1; ; ticks++ {
		select {
		case <-ctx.Done():
			return errClosed
		case <-d.lost:
			return d.failure()
		case <-tick.C:
		}
		d.tick()
		if busy.Swap(true) {
			continue
		}
		probe := d.suspect.Swap(false) || ticks%probeTicks == 0
		d.start(patientCall, func() error {
			defer busy.Store(false)
			if d.store.measure(); probe {
				if err := d.check(); err != nil {
					d.lose(err)
				}
			}
			return nil
		})
	}
}

// close stops the disk, and waits for that until ctx ends.
func (k *disk) close(ctx context.Context) error {
	k.stop()
	select {
	case <-k.done:
		return k.closeErr
	case <-ctx.Done():
		return fmt.Errorf("disk %s: %w", k.dir, errHung)
	}
}
