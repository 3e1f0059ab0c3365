package backup

import (
	"bytes"
	"context"
	"slices"
	"sync"

	"missingos/srv/dc/file"
)

// cachedFrames is how many frames a BlockSet keeps. Each has up to 5 MiB of blocks.
const cachedFrames = 24

// A BlockSet reads some blocks of a backup in any order. It is safe for concurrent use.
type BlockSet struct {
	repo   *Repository
	frames map[file.BlockID]*setFrame

	mu     sync.Mutex
	cached []*setFrame // the most recently used last
}

// A setFrame is the blocks of a set that lie in one frame.
type setFrame struct {
	locations []location
	read      func() (map[file.BlockID][]byte, error) // nil unless it is cached
}

// FindBlocks reads the index for the places of some blocks. Those that the backup lacks are not in the set.
//
// Deprecated: A BlockSet may read a frame many times. Use [Backup.Places] and [Backup.ReadFrames].
func (b *Backup) FindBlocks(ctx context.Context, wanted map[file.BlockID]bool) (*BlockSet, error) {
	s := &BlockSet{repo: b.repo, frames: make(map[file.BlockID]*setFrame, len(wanted))}
	if len(wanted) == 0 {
		return s, nil
	}
	var last *setFrame
	return s, b.repo.scanIndex(ctx, b.BlockIndex, func(l location) error {
		if !wanted[l.id] {
			return nil
		}
		if last == nil || last.locations[0].frameLocation != l.frameLocation {
			last = &setFrame{}
		}
		last.locations, s.frames[l.id] = append(last.locations, l), last
		return nil
	})
}

// Has tells whether a block is in the set.
func (s *BlockSet) Has(id file.BlockID) bool { return s.frames[id] != nil }

// Read returns a block of the set, which the caller must not change.
func (s *BlockSet) Read(ctx context.Context, id file.BlockID) ([]byte, error) {
	f := s.frames[id]
	s.mu.Lock()
	if f.read == nil {
		f.read = sync.OnceValues(func() (map[file.BlockID][]byte, error) { return s.readFrame(ctx, f.locations) })
	}
	read := f.read
	s.cached = append(slices.DeleteFunc(s.cached, func(other *setFrame) bool { return other == f }), f)
	if len(s.cached) > cachedFrames {
		s.cached[0].read = nil
		s.cached = slices.Delete(s.cached, 0, 1)
	}
	s.mu.Unlock()
	blocks, err := read()
	return blocks[id], err
}

func (s *BlockSet) readFrame(ctx context.Context, locations []location) (map[file.BlockID][]byte, error) {
	read := &frameRead{locations: locations}
	err := s.repo.readBlocks(ctx, read)
	defer bufferPool.Put(read.buffers)
	if err != nil {
		return nil, err
	}
	blocks := make(map[file.BlockID][]byte, len(locations))
	for i, l := range locations {
		blocks[l.id] = bytes.Clone(read.data[i])
	}
	return blocks, nil
}
