package backup

import (
	"context"
	"io"
	"slices"

	"filippo.io/age"

	"missingos/srv/cut"
	"missingos/srv/dc"
)

const (
	blockFrameBytes = dc.MiB // a frame of blocks ends with the block that reaches this
	maxBatchBlocks  = 4096
)

// A blockPlan says which of the stored blocks a backup reuses.
type blockPlan struct {
	packs    map[string]bool // whose blocks are reused
	sparse   map[string]Pack // whose blocks are stored again, unless the cluster has lost them
	newBytes int64
	allBytes int64
}

// planBlocks keeps the packs of which the cut needs at least half. The blocks of the others are stored again, so that
// prune can free the space later without rewriting anything, for which it would need the private key.
func (c *creation) planBlocks(ctx context.Context) (blockPlan, error) {
	err := c.repo.scanIndex(ctx, c.m.BlockIndex, func(location) error { return nil })
	if isDamage(err) {
		c.warn("%v; all blocks are stored again, but earlier backups that need it cannot be restored", err)
		c.m.BlockIndex, c.m.Packs = Rows{}, nil
	} else if err != nil {
		return blockPlan{}, err
	}
	plan, needed := blockPlan{packs: map[string]bool{}, sparse: map[string]Pack{}}, map[string]int64{}
	_, err = c.joinBlocks(ctx, c.m.BlockIndex.Layers, func(b joinedBlock) error {
		plan.newBytes += int64(b.Size)
		needed[b.stored.pack] += int64(b.Size)
		return nil
	})
	plan.allBytes = plan.newBytes
	c.m.Packs = slices.DeleteFunc(c.m.Packs, func(p Pack) bool {
		if 2*needed[p.Name] < p.Bytes {
			plan.sparse[p.Name] = p
		}
		return 2*needed[p.Name] < p.Bytes
	})
	for _, p := range c.m.Packs {
		plan.packs[p.Name] = true
		plan.newBytes -= needed[p.Name]
	}
	return plan, err
}

// A joinedBlock is a block of the cut with what the old index has on it.
type joinedBlock struct {
	cut.Block
	skipped     uint64   // rows of the old index between the previous block and this one
	stored      location // zero if the old index does not have the block
	superseded  location // instead of stored, if its pack is not reused
	fingerprint fingerprint
	missing     bool // it is optional, and could not be read
}

// joinBlocks merges the blocks of the cut with the old index, both in the order of their ids, so that neither has to
// fit in memory. It returns how many rows of the index follow the last block.
func (c *creation) joinBlocks(
	ctx context.Context, layers []Layer, fn func(joinedBlock) error,
) (skipped uint64, err error) {
	index := c.repo.openLayers(layers, true)
	var e entry
	var old location
	more := true
	next := func() error {
		err := index.next(ctx, &e)
		if more = err == nil; more {
			old, _ = parseLocation(e.row, old) // planBlocks has checked it
		} else if err == io.EOF {
			return nil
		}
		return err
	}
	if err := next(); err != nil {
		return 0, err
	}
	err = c.source.Blocks(ctx, func(b cut.Block) error {
		joined := joinedBlock{Block: b}
		for more && old.id.Compare(b.ID) <= 0 {
			if old.id == b.ID && old.size == b.Size {
				joined.stored, joined.fingerprint = old, e.fingerprint
			} else {
				joined.skipped++
			}
			if err := next(); err != nil {
				return err
			}
		}
		return fn(joined)
	})
	for ; more && err == nil; skipped++ {
		err = next()
	}
	return skipped, err
}

// A blockBatch is consecutive blocks of the cut. Those that are not reused go into one frame.
type blockBatch struct {
	blocks    []joinedBlock
	newBytes  int
	buffers   *frameBuffers // nil if all are reused
	frame     frame
	readBytes int // newBytes without the missing blocks

	remote      *frameLocation // where a pack writer has stored the frame; buffers is then nil
	remotePacks []Pack         // of the share that begins with this batch
	endsShare   bool
}

func (batch *blockBatch) newBlocks() (blocks []*joinedBlock) {
	for i := range batch.blocks {
		if b := &batch.blocks[i]; b.stored.pack == "" {
			blocks = append(blocks, b)
		}
	}
	return blocks
}

// take adds the content of the next new block.
func (batch *blockBatch) take(b *joinedBlock, data []byte) error {
	if len(data) == 0 && b.Optional {
		b.missing = true
		return nil
	} else if len(data) != b.Size {
		return dc.Errorf(dc.Corrupt, "backup", "", "block %s has %d bytes instead of %d", b.ID, len(data), b.Size)
	}
	if batch.buffers == nil {
		batch.buffers = bufferPool.Get().(*frameBuffers)
		batch.buffers.content = batch.buffers.content[:0]
	}
	batch.buffers.content = appendBlock(batch.buffers.content, b.ID, data)
	batch.readBytes += b.Size
	return nil
}

func (batch *blockBatch) encode(recipients []age.Recipient) (err error) {
	if batch.buffers != nil {
		batch.frame, err = batch.buffers.encode(batch.buffers.content, recipients)
	}
	return err
}

// appendTo adds the frame to a pack, if there is one, and gives up its buffers.
func (batch *blockBatch) appendTo(ctx context.Context, packs *objectWriter) (at frameLocation) {
	if batch.buffers != nil {
		at.pack, at.offset = packs.add(ctx, batch.frame)
		at.length = frameHeaderBytes + len(batch.frame.payload)
		bufferPool.Put(batch.buffers)
	}
	return at
}

// A blockWriter stores the new blocks in packs, and a layer of the index.
type blockWriter struct {
	*creation
	plan       blockPlan
	below      []Layer
	index      *layerWriter
	hasher     *hasher
	summary    *summary
	packs      objectWriter
	packBytes  map[string]int64 // of the blocks in each new pack
	listed     int              // new packs that the manifest has
	keptSparse map[string]bool  // sparse packs that it has again
}

func (c *creation) storeBlocks(ctx context.Context, plan blockPlan) error {
	w := &blockWriter{
		creation: c, plan: plan, below: c.m.BlockIndex.Layers, index: newLayerWriter(c.up, nil),
		hasher: newHasher(c.repo.indexKey()), summary: newSummary(),
		packs:     objectWriter{up: c.up, fullBytes: c.sizes.packBytes(plan.allBytes)},
		packBytes: map[string]int64{}, keptSparse: map[string]bool{},
	}
	var skipped uint64
	produce := func(ctx context.Context, emit func(*blockBatch) error) (err error) {
		batch := new(blockBatch)
		skipped, err = c.joinBlocks(ctx, w.below, func(b joinedBlock) (err error) {
			if b.stored.pack != "" && !plan.packs[b.stored.pack] {
				b.stored, b.superseded, b.skipped = location{}, b.stored, b.skipped+1
			}
			if b.stored.pack == "" {
				batch.newBytes += b.Size
			}
			if batch.blocks = append(batch.blocks, b); batch.newBytes >= c.sizes.frameBytes ||
				len(batch.blocks) == maxBatchBlocks {
				err, batch = emit(batch), new(blockBatch)
			}
			return err
		})
		if err != nil {
			return err
		}
		return emit(batch)
	}
	if d := c.newDispatcher(ctx, plan); d != nil {
		produce, c.packWriters = d.after(produce), len(d.writers)
		c.cfg.Progress.Writers.Store(int64(c.packWriters))
	}
	if err := inOrder(ctx, produce, c.fetch, func(b *blockBatch) error { return w.add(ctx, b) }); err != nil {
		return err
	}
	w.index.edit(ctx, opSkip, skipped)
	if err := w.flush(ctx); err != nil {
		return err
	}
	c.m.BlockIndex = w.summary.rows(c.m.BlockIndex.Layers)
	c.m.BlockCount = c.m.BlockIndex.Count
	if c.m.MissingBlocks > 0 {
		c.warn("%d blocks of trees in /dc/data could not be read and are not in this backup; "+
			"see `dcctl data status`", c.m.MissingBlocks)
	}
	return c.rebaseIndex(ctx)
}

// fetch reads a batch's new blocks and makes its frame, unless a pack writer has done so.
func (c *creation) fetch(ctx context.Context, batch *blockBatch) error {
	if batch.remote != nil {
		return nil
	}
	for _, b := range batch.newBlocks() {
		if err := c.account(ctx, b.Size); err != nil {
			return err
		}
		data, err := c.source.ReadBlock(ctx, b.Block)
		if err == nil {
			err = batch.take(b, data)
		}
		if err != nil {
			return err
		}
	}
	return batch.encode(c.recipients)
}

func (w *blockWriter) add(ctx context.Context, batch *blockBatch) error {
	var at frameLocation
	if batch.remote != nil {
		at = *batch.remote
	} else {
		at = batch.appendTo(ctx, &w.packs)
		w.packBytes[at.pack] += int64(batch.readBytes)
	}
	for _, p := range batch.remotePacks {
		w.m.Packs = append(w.m.Packs, p)
		w.up.written += p.Size
	}
	for _, b := range batch.blocks {
		if pack, ok := w.plan.sparse[b.superseded.pack]; ok && b.missing {
			b.stored, b.skipped, b.missing = b.superseded, b.skipped-1, false
			if !w.keptSparse[pack.Name] {
				w.m.Packs, w.keptSparse[pack.Name] = append(w.m.Packs, pack), true
			}
		}
		if w.index.edit(ctx, opSkip, b.skipped); b.missing {
			if w.m.MissingBlocks++; w.cfg.Missing != nil {
				w.cfg.Missing(b.ID)
			}
			continue
		}
		w.m.BlockBytes += int64(b.Size)
		if b.stored.pack != "" {
			w.index.edit(ctx, opCopy, 1)
			w.summary.add(b.fingerprint, rowBytes(b.stored.row()))
			continue
		}
		row := location{b.ID, b.Size, at}.row()
		f := w.hasher.of(row)
		w.index.insert(ctx, f, row)
		w.summary.add(f, rowBytes(row))
	}
	if batch.buffers == nil && !batch.endsShare || !w.checkpointDue() {
		return w.index.err
	}
	if err := w.flush(ctx); err != nil {
		return err
	}
	return w.saveCheckpoint(ctx)
}

// flush hands everything to the uploader and enters it in the manifest.
func (w *blockWriter) flush(ctx context.Context) error {
	w.packs.flush(ctx)
	for _, o := range w.packs.objects[w.listed:] {
		w.m.Packs = append(w.m.Packs, Pack{o, w.packBytes[o.Name]})
	}
	w.listed = len(w.packs.objects)
	layers, err := w.index.flush(ctx, w.below)
	w.m.BlockIndex = Rows{Layers: layers}
	return err
}

// rebaseIndex stores the index again if it has too many layers or superseded rows. It takes no checkpoints, because a
// partial index would forget blocks that are stored.
func (c *creation) rebaseIndex(ctx context.Context) error {
	on, ok := c.m.BlockIndex.rebase()
	if !ok {
		return nil
	} else if err := c.up.wait(ctx); err != nil {
		return err
	}
	d, err := c.repo.newDiffer(ctx, on, c.repo.indexKey(), c.up, nil)
	if err == nil {
		err = c.repo.scan(ctx, c.m.BlockIndex, c.repo.indexKey(), func(e *entry) error { return d.add(ctx, e.row) })
	}
	if err == nil {
		c.m.BlockIndex, err = d.finish(ctx)
	}
	return err
}
