package datafs

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/fs/datafs/internal/unsynced"
	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const uploads = 4 // blocks of one file being written at once

// A publisher sends the batches of a file, while its caller has the turn.
type publisher struct {
	*inode
	times     *lastTimes // to be set with the last commit
	syncing   bool       // for an fsync
	streaming bool       // only because the buffer fills

	batch writes.Batch
}

// publish commits what has been written. The caller has the inode's turn. What cannot be committed stays and is tried
// again by the next publish, except what can never be.
func (n *inode) publish(ctx context.Context) error { return publisher{inode: n}.run(ctx) }

func (n publisher) run(ctx context.Context) error {
	n.mu.Lock()
	if ctx = n.guardLocked(ctx); n.writes.Forfeited() {
		n.dropLocked(errForfeit)
	}
	more := n.writes.Seal(n.streaming)
	ctx = dc.WithFence(dc.WithPrincipal(ctx, n.writerLocked()), n.writes.Author().Fence)
	ctx = file.WithAuthor(ctx, n.authorLocked())
	n.mu.Unlock()
	for n.next() {
		send := n.publishRuns
		if len(n.batch.Tail) > 0 {
			send = n.publishTail
		}
		if err := send(ctx); err != nil {
			return n.failed(ctx, err)
		}
	}
	if more {
		return n.run(ctx)
	}
	return nil
}

func (n *publisher) next() (ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.batch, ok = n.writes.Next()
	return ok
}

// failed looks at why publishing failed: if the file is gone for good, or the lock that it was written under, its data is too.
// So is that of a writer who has lost the permission, or whose file has become the image of a disk.
func (n *inode) failed(ctx context.Context, err error) error {
	writer, _ := dc.PrincipalOf(ctx)
	refused := dc.KindOf(err) == dc.Denied && n.fs.mayBeRefused(writer) || dc.KindOf(err) == dc.NotOwner
	n.mu.Lock()
	defer n.mu.Unlock()
	if dc.KindOf(err) != dc.Stale && !refused {
		n.writes.Failed(n.causeLocked(ctx, err))
		return n.writes.Failure()
	}
	n.guardLocked(ctx)
	n.applyLocked(n.writes.Refused(err))
	if refused { // the writer is told the refusal itself; to others dc.Stale says that it is not theirs
		return dc.Errorf(dc.Stale, "write", n.ino.String(), "written data was dropped: %v", err)
	}
	return err
}

// known gives the content as far as it is known.
func (n *inode) known() *file.Content {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.content
}

// publishRuns commits a batch of runs.
func (n publisher) publishRuns(ctx context.Context) error {
	runs, mtime, c := n.batch.Runs, n.batch.Mtime, n.known()
	commit := &file.Commit{Ino: n.ino, Mtime: mtime}
	if r := runs[0]; len(runs) == 1 && n.suitsInode(c, r) {
		commit.InlineOff, commit.Inline = r.Off, r.Data
		attr, err := n.commit(ctx, commit, nil)
		if err == nil {
			n.committed(commit, attr)
			return nil
		}
		if !errors.Is(err, dc.Conflict) {
			return err
		}
		commit.Inline, commit.InlineOff, c = nil, 0, nil
	}
	if fold := foldable(c, runs[0].Off); fold != nil {
		runs = slices.Clone(runs)
		runs[0] = writes.Run{Off: c.InlineOff, Data: slices.Concat(fold, runs[0].Data)}
		commit.Fold, commit.FoldLen = c.Attr.Version, int64(len(fold))
	}
	durable, err := n.endangers(ctx, runs[0].Off)
	if err != nil {
		return err
	}
	blocks := pack(runs, commit)
	inline := durable && n.carry(blocks, commit)
	// Others judge by the write's time, which can be long ago after an outage.
	durable = durable || time.Since(timeOf(mtime)) > unsynced.FreshFor/2
	if !inline {
		durable = durable || n.syncing && len(blocks) == 1 // many are synced together, afterwards
		if err := n.upload(ctx, blocks, commit, durable); err != nil {
			return err
		}
	}
	attr, err := n.commit(ctx, commit, blocks)
	if inline && errors.Is(err, dc.Unsupported) {
		n.fs.inlinePause.begin()
		return nil // the runs are still there for the next turn of publish
	}
	if err != nil {
		return err
	}
	n.committed(commit, attr)
	return nil
}

// lastTimes is a change of times that follows what is being published.
type lastTimes struct {
	set   file.SetAttr
	uid   uint32
	fence dc.Fence
	done  *file.Attr
}

// publishBefore publishes, for a change of attributes. One of times alone, with which tar and cp -p end each file, goes into the last commit if it can: then it is done.
func (n *inode) publishBefore(ctx context.Context, set file.SetAttr) (a file.Attr, done bool, err error) {
	who, _ := dc.PrincipalOf(ctx)
	times := &lastTimes{set: set, uid: who.UID, fence: dc.FenceOf(ctx)}
	p := publisher{inode: n}
	if set.Size == nil && set.Mode == nil && set.UID == nil && set.GID == nil {
		p.times = times
	}
	if err := n.concerns(times.fence, p.run(ctx)); err != nil || times.done == nil {
		return a, false, err
	}
	return *times.done, true, nil
}

// commit sends c, as ctx's writer. If nothing is to follow it, times that wait go with it, provided that they are the same user's, under the same fence.
func (n publisher) commit(ctx context.Context, c *file.Commit, blocks [][]byte) (file.Attr, error) {
	writer, _ := dc.PrincipalOf(ctx)
	t, dated := n.times, *c
	alone := t == nil || !n.batch.Last || t.uid != writer.UID || t.fence != dc.FenceOf(ctx)
	if !alone {
		dated.Mtime = time.Now().UnixNano() // of the change of times
	}
	return n.commitInOrder(ctx, dated, func(c file.Commit) (file.Attr, error) {
		if err := n.syncIfEndangering(ctx, c, blocks); err != nil {
			return file.Attr{}, err
		}
		if alone {
			return n.fs.cfg.Service.Commit(ctx, c)
		}
		a, set, err := n.fs.cfg.Service.CommitTimes(ctx, c, t.set)
		if set {
			t.done = &a
		}
		return a, err
	})
}

// pack cuts runs into blocks and notes in commit which piece lies where; a piece's block is for now its number, from 1.
func pack(runs []writes.Run, commit *file.Commit) [][]byte {
	var blocks [][]byte
	var small []byte // the block that small runs are gathered in
	piece := func(off int64, n int, block int, blockOff int64) {
		commit.Pieces = append(commit.Pieces, file.Piece{Off: off, Len: int64(n), Block: file.BlockID{Seq: uint64(block)}, BlockOff: blockOff})
	}
	closeSmall := func() {
		if len(small) > 0 {
			blocks = append(blocks, small)
			small = nil
		}
	}
	for _, r := range runs {
		for len(r.Data) > 0 {
			if part := r.Data[:min(len(r.Data), dc.MaxBlockBytes)]; len(part) >= dc.MaxBlockBytes/4 || len(runs) == 1 {
				closeSmall()
				blocks = append(blocks, part)
				piece(r.Off, len(part), len(blocks), 0)
				r = writes.Run{Off: r.Off + int64(len(part)), Data: r.Data[len(part):]}
				continue
			}
			if len(small)+len(r.Data) > dc.MaxBlockBytes {
				closeSmall()
			}
			piece(r.Off, len(r.Data), len(blocks)+1, int64(len(small)))
			small = append(small, r.Data...)
			r.Data = nil
		}
	}
	closeSmall()
	return blocks
}

// upload writes the blocks, to disk if durable, and puts their names into the commit.
func (n publisher) upload(ctx context.Context, blocks [][]byte, commit *file.Commit, durable bool) error {
	commit.Blocks = make([]file.Location, len(blocks))
	var group errgroup.Group // one that fails does not stop the others: where they got to must be known
	group.SetLimit(uploads)
	for i, b := range blocks {
		group.Go(func() (err error) {
			commit.Blocks[i], err = n.writeBlock(ctx, b, durable)
			return err
		})
	}
	if err := group.Wait(); err != nil {
		n.fs.cfg.Service.DiscardBlocks(ctx, commit.Blocks)
		return err
	}
	nameBlocks(commit)
	return nil
}

// nameBlocks replaces the numbers that pack has put into the pieces by the ids of the commit's blocks.
func nameBlocks(commit *file.Commit) {
	for i := range commit.Pieces {
		commit.Pieces[i].Block = commit.Blocks[commit.Pieces[i].Block.Seq-1].Block
	}
}

// committed takes in that the batch is published.
func (n publisher) committed(commit *file.Commit, attr file.Attr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.newsLocked(commit, attr)
	n.applyLocked(n.writes.Committed(n.batch, &attr, n.content))
}

// changedLocked takes in a commit that has no batch.
func (n *inode) changedLocked(commit *file.Commit, attr file.Attr) {
	n.newsLocked(commit, attr)
	n.writes.Changed(&attr, n.content)
}

// newsLocked takes in the outcome of a commit of our own.
func (n *inode) newsLocked(commit *file.Commit, attr file.Attr) {
	n.content = n.content.After(commit, attr)
	n.unsynced.TrackOwn(n.last.Revision(), attr.Revision())
	n.advancePagesLocked(attr.Version-1, attr.Version)
	if writers := n.writes.Writers(); len(writers) == 1 {
		writers[0].Task.MadeVersion(n.ino, attr.Version)
	}
	if attr.Version >= n.last.Version {
		n.setLastLocked(attr)
	}
	for _, l := range commit.Blocks {
		if len(l.Nodes) == 1 || l.Layout.Replicas() == 1 {
			n.copies.doubts++
		} else if attr.Layout.Replicas() == 1 { // its other copies are going to be deleted
			n.copies.doubts++
			n.copies.moved = n.copies.doubts
		}
		n.unsynced.Add(l)
	}
}

// publishTail commits a batch of appends.
func (n publisher) publishTail(ctx context.Context) error {
	tail, c := n.batch.Tail, n.known()
	add := file.Append{Ino: n.ino, Mtime: n.batch.Mtime}
	if len(tail) <= dc.InlineFileBytes && (c == nil || fitsInline(c, c.Attr.Size, len(tail))) {
		add.Inline = tail
		attr, off, err := n.fs.cfg.Service.Append(ctx, add)
		if !errors.Is(err, dc.Conflict) {
			return n.appended(&file.Commit{InlineOff: off, Inline: tail}, attr, err)
		}
		add.Inline, c = nil, nil
	}
	if c == nil {
		fetched, err := n.fs.cfg.Service.Content(ctx, n.ino, 0)
		if err != nil {
			return err
		}
		c = &fetched
	}
	data := tail
	if fold := foldable(c, c.Attr.Size); fold != nil {
		data = slices.Concat(fold, tail)
		add.Fold, add.FoldLen = c.Attr.Version, int64(len(fold))
	}
	l, err := n.fs.cfg.Service.WriteDurable(n.withLayout(ctx), n.ino, data) // whose page it will share is not known
	if err != nil {
		return err
	}
	add.Block = l
	attr, off, err := n.fs.cfg.Service.Append(ctx, add)
	p := file.Piece{Off: off, Len: int64(len(tail)), Block: l.Block, BlockOff: add.FoldLen}
	if add.Fold != 0 && attr.Version == add.Fold+1 {
		p.Off, p.Len, p.BlockOff = off-add.FoldLen, p.Len+add.FoldLen, 0
	}
	return n.appended(&file.Commit{Blocks: []file.Location{l}, Pieces: []file.Piece{p}}, attr, err)
}

// appended takes in the outcome of an append.
func (n publisher) appended(commit *file.Commit, attr file.Attr, err error) error {
	if err == nil {
		n.committed(commit, attr)
		return nil
	}
	_, unsent := errors.AsType[unsentError](err)
	if kind := dc.KindOf(err); !unsent && (kind == dc.Unavailable || kind == dc.Interrupted || kind == dc.Internal) {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.failTree(err)
		n.applyLocked(n.writes.Unanswered(err, dc.Errorf(dc.Unavailable, "append", n.ino.String(),
			"it is unknown whether %d bytes were appended: %w", len(n.batch.Tail), err)))
	}
	return err
}

// causeLocked returns the full disk instead of a timeout if an earlier attempt has used the time up, waiting for room.
func (n *inode) causeLocked(ctx context.Context, err error) error {
	if end, ok := ctx.Deadline(); ok && !time.Now().Before(end) && errors.Is(n.writes.Failure(), dc.NoSpace) {
		return n.writes.Failure()
	}
	return err
}
