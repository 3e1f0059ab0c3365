package extract

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"maps"
	"math"
	"slices"

	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/machine/data"
)

// A usedBlock is a block in which files of a [Subtree] have bytes. Its other bytes may be those of a file outside, so
// the backup has zeros in their place.
type usedBlock struct {
	cut.Block
	listed bool // by the cut
	// ofDisk blocks are stored whole. An image shares blocks only with its clones, so their other bytes were its own.
	ofDisk   bool
	ranges   []byteRange
	storedID file.BlockID
}

type byteRange struct{ from, to int }

func (s *Subtree) findBlocks(ctx context.Context) error {
	s.tree.phase("finding blocks")
	if err := s.each(ctx, s.content, s.inodes, s.addExtents); err != nil {
		return err
	}
	err := s.whole.Blocks(ctx, func(b cut.Block) error {
		if used := s.blocks[b.ID]; used != nil {
			used.Block, used.listed = b, true
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, b := range s.blocks {
		b.chooseID()
	}
	s.stored = slices.SortedFunc(maps.Values(s.blocks), func(a, b *usedBlock) int {
		return a.storedID.Compare(b.storedID)
	})
	return nil
}

func (s *Subtree) addExtents(rd storage.Reader, ino file.Ino) error {
	in, err := data.Inode(rd, ino)
	if errors.Is(err, dc.Stale) { // a restore names the entry that has no inode
		return nil
	} else if err != nil {
		return err
	}
	for from := int64(0); from < in.Size; {
		var page []file.Extent
		page, from = data.Extents(rd, in, from, math.MaxInt)
		for _, e := range page {
			if len(e.Inline) > 0 {
				continue
			}
			used := byteRange{int(e.BlockOff), int(e.BlockOff + e.Len)}
			b := cmp.Or(s.blocks[e.Block], &usedBlock{Block: cut.Block{ID: e.Block, Size: used.to, Optional: true}})
			s.blocks[e.Block], b.ranges = b, append(b.ranges, used)
			b.ofDisk = b.ofDisk || in.Disk != nil
		}
	}
	return nil
}

// chooseID merges the ranges. An id stands for the same bytes in all backups, so a block that is used in part gets one
// that depends on which part. Such an id may look like that of a piece, but it never reaches a block store.
func (b *usedBlock) chooseID() {
	slices.SortFunc(b.ranges, func(x, y byteRange) int { return cmp.Compare(x.from, y.from) })
	merged := b.ranges[:1]
	for _, r := range b.ranges[1:] {
		if last := &merged[len(merged)-1]; r.from <= last.to {
			last.to = max(last.to, r.to)
		} else {
			merged = append(merged, r)
		}
	}
	b.ranges, b.storedID = merged, b.ID
	if b.ofDisk || merged[0] == (byteRange{0, b.Size}) {
		return
	}
	text := b.ID.Bytes()
	for _, r := range merged {
		text = binary.AppendUvarint(binary.AppendUvarint(text, uint64(r.from)), uint64(r.to))
	}
	sum := sha256.Sum256(text)
	b.storedID, _ = file.ParseBlockID(sum[:file.BlockIDBytes]) // the length is right
}

func (s *Subtree) storedID(id file.BlockID) file.BlockID {
	if b := s.blocks[id]; b != nil {
		return b.storedID
	}
	return id // of an extent after the end of its file, which a restore does not read
}

// Blocks implements [backup.Source].
func (s *Subtree) Blocks(ctx context.Context, fn func(cut.Block) error) error {
	for _, b := range s.stored {
		if err := cmp.Or(ctx.Err(), fn(cut.Block{ID: b.storedID, Size: b.Size, Optional: b.Optional})); err != nil {
			return err
		}
	}
	return nil
}

// ReadBlock implements [backup.Source].
func (s *Subtree) ReadBlock(ctx context.Context, stored cut.Block) ([]byte, error) {
	b := s.find(stored.ID)
	if !b.listed {
		return nil, nil // it counts as missing
	}
	content, err := s.whole.ReadBlock(ctx, b.Block)
	if err != nil || b.storedID == b.ID {
		return content, err
	}
	used := make([]byte, len(content))
	for _, r := range b.ranges {
		if to := min(r.to, len(content)); r.from < to {
			copy(used[r.from:], content[r.from:to])
		}
	}
	return used, nil
}

// ClusterID returns the cluster's id of a block that [Subtree.Blocks] has listed.
func (s *Subtree) ClusterID(stored file.BlockID) file.BlockID { return s.find(stored).ID }

func (s *Subtree) find(stored file.BlockID) *usedBlock {
	i, _ := slices.BinarySearchFunc(s.stored, stored, func(b *usedBlock, id file.BlockID) int {
		return b.storedID.Compare(id)
	})
	return s.stored[i]
}
