package block

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// moveBatch is how many blocks are copied before their new disks are synced.
const moveBatch = 64

// tidyLater has the mover go through some disks.
func (s *Set) tidyLater(disks ...*disk) {
	for _, k := range disks {
		k.untidy.Store(true)
	}
	chans.Wake(s.wake)
}

// move empties the disks that drain, and removes second copies. Only this goroutine takes a block off one disk because
// another has it, so two copies cannot each be removed for the sake of the other.
func (s *Set) move(ctx context.Context) {
	defer close(s.done)
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
		case <-again:
		}
		again = nil
		began, disks := time.Now(), s.list()
		for _, k := range disks {
			d := k.working()
			if d == nil || !k.untidy.Swap(false) && !k.draining.Load() || len(disks) == 1 && !k.draining.Load() {
				continue
			}
			err := s.tidy(ctx, k, d)
			if k.note(&k.drainErr, err); err != nil {
				k.untidy.Store(true)
				again = time.After(probeTicks * tickEvery)
			}
		}
		// A pass reads the whole index, and a disk that is full or slow can ask for one with every put.
		retry.Sleep(ctx, min(10*time.Since(began), probeTicks*tickEvery))
	}
}

// tidy takes the blocks off a disk that another has or, if it drains, can be given. It returns the first problem.
func (s *Set) tidy(ctx context.Context, k *disk, from *device) (problem error) {
	for batch := range slices.Chunk(from.store.Blocks(), moveBatch) {
		copies := map[*device][]file.BlockID{}
		full := false
		for _, id := range batch {
			if err := cmp.Or(ctx.Err(), from.failure()); err != nil {
				return err
			}
			to, err := s.otherCopy(id, from), error(nil)
			if to == nil && k.draining.Load() {
				to, err = s.copyOff(id, from)
			}
			if to != nil {
				copies[to] = append(copies[to], id)
			}
			problem, full = cmp.Or(problem, err), full || errors.Is(err, dc.NoSpace)
		}
		for to, ids := range copies {
			problem = cmp.Or(problem, s.finishMove(ids, from, to))
		}
		if full {
			return dc.Errorf(dc.NoSpace, "", "", "the other disks of the node have no room for its blocks")
		}
	}
	return problem
}

// otherCopy finds another disk that keeps a good copy of a block.
func (s *Set) otherCopy(id file.BlockID, from *device) *device {
	for _, k := range s.list() {
		d := k.working()
		if d == nil || d == from || k.draining.Load() {
			continue
		}
		if _, ok := d.store.Size(id); ok && d.do(patientCall, func() error { return d.store.Verify(id) }) == nil {
			return d
		}
	}
	return nil
}

// copyOff copies a block to another disk, and tells which. It returns nil for a block that has been deleted.
func (s *Set) copyOff(id file.BlockID, from *device) (*device, error) {
	p, seg := from.store.find(id)
	if seg == nil {
		return nil, nil
	}
	b := file.BlockPut{Block: id, Data: make([]byte, p.bytes), Replace: true, Uncompressed: p.compressed == 0}
	err := from.do(patientCall, func() error {
		b.Ino, _, _ = from.store.Info(id)
		_, err := from.store.Read(id, 0, b.Data)
		return err
	})
	switch {
	case err == nil:
		return s.place(b)
	case errors.Is(err, dc.NotFound):
		return nil, nil
	case errors.Is(err, dc.Corrupt):
		select {
		case s.damaged <- id:
		default: // the next pass finds it again
		}
	}
	return nil, err
}

// finishMove deletes blocks from one disk when they are durable on another.
func (s *Set) finishMove(ids []file.BlockID, from, to *device) error {
	if from == to { // the drain has just been cancelled
		return nil
	}
	if err := to.do(patientCall, to.store.Sync); err != nil {
		return err
	}
	s.deleteMu.Lock()
	defer s.deleteMu.Unlock()
	s.moves.Add(1)
	for _, id := range ids {
		if _, ok := to.store.Size(id); ok && to.failure() == nil {
			if err := from.delete(id); err != nil {
				return err
			}
		}
	}
	return nil
}
