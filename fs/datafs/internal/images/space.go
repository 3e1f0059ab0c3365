package images

import (
	"context"
	"errors"
	"slices"
	"sync"

	"missingos/fs/datafs/internal/extents"
	"missingos/fs/datafs/internal/journal"
	"missingos/fs/datafs/internal/quota"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Deleting a file in a disk takes writes. Those that add nothing to its filesystem may exceed a quota, and use the
// reserve of full stores. No other write may, or a task that starts again and again would use that up
// (docs/design/space.md#disks).

// maxAnnounced bounds imageSpace.announced. More count as growth.
const maxAnnounced = 1 << 18

// imageSpace is what an Image knows of the writes since its buffer was last empty.
type imageSpace struct {
	mu        sync.Mutex       // held for a whole write, and while the reserve is used
	journal   *journal.Journal // nil until the first write of the mounted filesystem
	grows     bool
	announced []int64 // offsets of metadata; the filesystem grows if one is in a hole
}

// admitLocked finds room for a write in the quotas, and notes whether it makes the filesystem grow.
//
//  1. The writes of a check or a mount need no room.
//  2. The filesystem's journal tells data from metadata. Data counts as growth, and needs room.
//  3. Metadata needs room only for the blocks that it announces.
func (i *Image) admitLocked(ctx context.Context, p []byte, off int64) (_ quota.Reservation, err error) {
	s := i.space
	if !i.file.Dirty() {
		s.grows, s.announced = false, nil
	}
	if file.ReserveOf(ctx) == file.DeleteReserve {
		return nil, nil
	}
	a, metadata, announced := i.Attr(), false, []int64(nil)
	if s.journal == nil && !a.Disk.New {
		s.journal, err = journal.Find(a.Size, func(p []byte, off int64) error { return i.ReadAt(ctx, p, off) })
		if err != nil {
			return nil, err
		}
	}
	if s.journal != nil {
		metadata, announced = s.journal.Classify(p, off)
	}
	if !metadata {
		s.grows = true
		return i.quota.ReserveRange(ctx, off, int64(len(p)))
	}
	s.grows = s.grows || len(s.announced) > maxAnnounced
	if !s.grows {
		s.announced = append(s.announced, announced...)
	}
	return i.reserveAnnouncedLocked(ctx, announced)
}

// reserveAnnouncedLocked finds room for new metadata as it enters the journal. Later it cannot be refused, since every
// mount would replay it.
func (i *Image) reserveAnnouncedLocked(ctx context.Context, announced []int64) (quota.Reservation, error) {
	room, refusal := i.quota.ReserveNew(ctx, int64(len(announced))*i.space.journal.BlockBytes())
	if refusal == nil {
		return room, nil
	}
	added, err := i.skipStored(ctx, announced)
	if err != nil || len(added) == 0 {
		return nil, err
	}
	return i.quota.ReserveRange(ctx, added[0], i.space.journal.BlockBytes())
}

// skipStored sorts offsets, and returns them from the first that is in a hole, or at which it has failed.
func (i *Image) skipStored(ctx context.Context, offsets []int64) ([]int64, error) {
	slices.Sort(offsets)
	for at, off := range offsets {
		content, _, err := i.file.Extents(ctx, off, off+1)
		if err != nil {
			return offsets[at:], err
		}
		for range extents.Holes(content, off, off+1) {
			return offsets[at:], nil
		}
	}
	return nil, nil
}

// withRoom makes a call that may publish. If the stores are full, it repeats that after publishing into their reserve.
func (i *Image) withRoom(ctx context.Context, call func() error) error {
	full := call()
	if !errors.Is(full, dc.NoSpace) {
		return full
	}
	if err := i.flushIntoReserve(ctx, full); err != nil {
		return err
	}
	return call()
}

// flushIntoReserve returns full if the buffered writes make the filesystem grow.
func (i *Image) flushIntoReserve(ctx context.Context, full error) (err error) {
	s := i.space
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.grows {
		return full
	}
	s.announced, err = i.skipStored(ctx, s.announced)
	if err != nil || len(s.announced) > 0 {
		return full
	}
	return i.file.Flush(file.WithReserve(ctx, file.DeleteReserve))
}
