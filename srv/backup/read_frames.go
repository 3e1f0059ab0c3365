package backup

import (
	"bytes"
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// framesAhead is how many frames ReadFrames fetches at a time. Each has up to 5 MiB of blocks.
const framesAhead = 6

// A Place is where a frame of blocks is stored. A frame can only be read whole.
type Place struct {
	Pack           uint32 // an index of Manifest.Packs
	Offset, Length uint32
}

// Places calls fn with the place of each block, in the order of their ids.
func (b *Backup) Places(ctx context.Context, fn func(file.BlockID, Place) error) error {
	return b.SomePlaces(ctx, nil, fn)
}

// SomePlaces is [Backup.Places] for a caller who wants only some blocks. Before a damaged part of the index it asks
// needs whether a block is still wanted below an id, or for nil at all. If not, that damage is of no concern.
func (b *Backup) SomePlaces(
	ctx context.Context, needs func(below *file.BlockID) bool, fn func(file.BlockID, Place) error,
) error {
	packs := make(map[string]uint32, len(b.Packs))
	for i, p := range b.Packs {
		packs[p.Name] = uint32(i)
	}
	return b.scanBlocks(ctx, needs, func(l location) error {
		pack, listed := packs[l.pack]
		if !listed {
			return b.repo.inconsistent(b.BlockIndex)
		}
		return fn(l.id, Place{pack, uint32(l.offset), uint32(l.length)})
	})
}

// ReadFrames reads the frames that list emits, which come from [Backup.Places], and calls fn with each, in that order
// and from one goroutine. fn may keep the blocks. A damaged frame has none, and a damage of the kind dc.Corrupt.
func (b *Backup) ReadFrames(
	ctx context.Context, list func(emit func(Place) error) error,
	fn func(at Place, blocks map[file.BlockID][]byte, damage error) error,
) error {
	type read struct {
		at     Place
		blocks map[file.BlockID][]byte
		damage error
	}
	produce := func(_ context.Context, emit func(*read) error) error {
		return list(func(at Place) error { return emit(&read{at: at}) })
	}
	work := func(ctx context.Context, r *read) (err error) {
		r.blocks, err = b.blocksAt(ctx, r.at)
		switch kind := dc.KindOf(err); {
		case err == nil:
		case kind == dc.Corrupt:
			r.damage, err = err, nil
		case kind == dc.NotFound && !b.repo.pruned(ctx, b.ID):
			r.damage, err = dc.Errorf(dc.Corrupt, "", "", "%v", err), nil
		}
		return err
	}
	return inWindow(ctx, framesAhead, produce, work, func(r *read) error { return fn(r.at, r.blocks, r.damage) })
}

func (b *Backup) blocksAt(ctx context.Context, at Place) (map[file.BlockID][]byte, error) {
	pack, buffers := b.Packs[at.Pack].Name, bufferPool.Get().(*frameBuffers)
	defer bufferPool.Put(buffers)
	content, err := b.repo.readContent(ctx, frameLocation{pack, int64(at.Offset), int(at.Length)}, buffers)
	if err != nil {
		return nil, err
	}
	blocks := map[file.BlockID][]byte{}
	for len(content) > 0 {
		id, data, rest, err := takeBlock(content)
		if err != nil {
			return nil, b.repo.damaged(pack, err)
		}
		blocks[id], content = bytes.Clone(data), rest
	}
	return blocks, nil
}

// readContent reads and decodes one frame of a pack. The result points into b.
func (r *Repository) readContent(ctx context.Context, at frameLocation, b *frameBuffers) (content []byte, _ error) {
	b.stored = slices.Grow(b.stored[:0], at.length)[:at.length]
	n, err := r.store.ReadAt(ctx, at.pack, b.stored, at.offset)
	if err != nil {
		return nil, err
	}
	f, err := parseFrame(b.stored[:n], at.pack, at.offset)
	if err == nil {
		content, err = b.decode(f, r.identities)
	}
	if err != nil {
		return nil, r.damaged(at.pack, err)
	}
	return content, nil
}
