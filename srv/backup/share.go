package backup

import (
	"cmp"
	"context"
	"slices"

	"missingos/srv/backup/store"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// StoreShare does the work of a [PackWriter]: it stores a share in new packs, which are durable when it returns. next
// gives the content of each block in turn, which is empty for an optional one that cannot be read. That block's
// frame is left out: this node may be cut off, so only the coordinator decides that a block is missing.
//
// It needs no lock. The packs have random names, and are garbage unless the lock's holder lists them.
func StoreShare(
	ctx context.Context, s store.Store, share *cutpb.Share, next func() ([]byte, error),
) (*cutpb.StoredShare, error) {
	if share.GetPackBytes() < 1 || share.PackBytes > defaultSizes.maxPackBytes {
		return nil, dc.Errorf(dc.Invalid, "", "", "a pack cannot have %d bytes", share.GetPackBytes())
	}
	repo, err := Open(ctx, s, nil)
	if err != nil {
		return nil, err
	} else if repo.ID() != share.Repository || !slices.Equal(repo.config.Recipients, share.Recipients) {
		return nil, dc.Errorf(dc.Conflict, "", s.String(), "leads to other backups on this node")
	}
	_, recipients, err := parseRecipients(share.Recipients)
	if err != nil {
		return nil, err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	packs := objectWriter{up: newUploader(s, fail), fullBytes: int(share.PackBytes)}
	stored := new(cutpb.StoredShare)

	read := func(_ context.Context, emit func(*blockBatch) error) error {
		for _, f := range share.Frames {
			batch, err := readBatch(f, next)
			if err == nil {
				err = emit(batch)
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
	encode := func(_ context.Context, batch *blockBatch) error { return batch.encode(recipients) }
	write := func(batch *blockBatch) error {
		at := batch.appendTo(ctx, &packs)
		f := &cutpb.StoredFrame{Pack: at.pack, Offset: at.offset, Length: int64(at.length)}
		stored.Frames = append(stored.Frames, f)
		return nil
	}
	if err = inOrder(ctx, read, encode, write); err == nil {
		packs.flush(ctx)
	}
	if err := cmp.Or(packs.up.wait(ctx), err); err != nil {
		return nil, err
	}
	return stored, nil
}

func readBatch(f *cutpb.Frame, next func() ([]byte, error)) (_ *blockBatch, err error) {
	batch := &blockBatch{blocks: make([]joinedBlock, len(f.Blocks))}
	for i, wanted := range f.Blocks {
		b := &batch.blocks[i]
		if b.ID, err = file.ParseBlockID(wanted.Id); err != nil {
			return nil, err
		}
		b.Size, b.Optional = int(wanted.Size), wanted.Optional
		data, err := next()
		if err == nil {
			err = batch.take(b, data)
		}
		if err != nil {
			return nil, err
		}
	}
	if slices.ContainsFunc(batch.blocks, func(b joinedBlock) bool { return b.missing }) {
		return new(blockBatch), nil
	}
	return batch, nil
}

// A share is consecutive batches, whose new blocks one pack writer stores.
type share struct {
	batches          []*blockBatch
	blocks, newBytes int
}

// frames lists the new blocks of each batch.
func (s *share) frames() (frames []*cutpb.Frame) {
	for _, batch := range s.batches {
		f := new(cutpb.Frame)
		for _, b := range batch.newBlocks() {
			f.Blocks = append(f.Blocks, b.Proto())
		}
		frames = append(frames, f)
	}
	return frames
}

// packsOf returns the packs that a writer's answer describes, or false if that does not fit the share.
func (s *share) packsOf(stored *cutpb.StoredShare) (packs []Pack, ok bool) {
	if len(stored.GetFrames()) != len(s.batches) {
		return nil, false
	}
	for i, f := range stored.Frames {
		if f.Pack == "" {
			continue
		}
		if len(packs) == 0 || packs[len(packs)-1].Name != f.Pack {
			packs = append(packs, Pack{Object: Object{Name: f.Pack}})
		}
		p := &packs[len(packs)-1]
		if !objectPattern.MatchString(f.Pack) || f.Offset != p.Size || f.Length <= frameHeaderBytes {
			return nil, false
		}
		p.Size += f.Length
		p.Bytes += int64(s.batches[i].newBytes)
	}
	return packs, true
}

// accept enters an answer that packsOf has checked in the batches.
func (s *share) accept(stored *cutpb.StoredShare, packs []Pack) {
	for i, f := range stored.Frames {
		if f.Pack != "" {
			s.batches[i].remote = &frameLocation{f.Pack, f.Offset, int(f.Length)}
		}
	}
	s.batches[0].remotePacks, s.batches[len(s.batches)-1].endsShare = packs, true
}
