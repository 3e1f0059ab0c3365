package datafs

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	uploads      = 4    // blocks of one file being written at once
	piecesCommit = 2048 // pieces in one commit
)

// publish commits what has been written. The caller has the inode's turn. What cannot be committed stays and is tried again by the
// next publish, except what can never be.
func (n *inode) publish(ctx context.Context) error {
	n.mu.Lock()
	if ctx = n.guardLocked(ctx); n.forfeit {
		n.dropLocked(errForfeit)
	}
	if n.streaming && n.dirty.end() > n.last.Size {
		n.flushing.takeWholePages(&n.dirty)
	} else {
		n.flushing.absorb(&n.dirty)
	}
	behind := len(n.flushingTail) > 0 && len(n.tail) > 0 // appends wait behind some that failed
	if len(n.flushingTail) == 0 && len(n.tail) > 0 {
		n.flushingTail, n.tail = n.tail, nil
	}
	n.accountLocked()
	ctx = file.WithAuthor(dc.WithFence(dc.WithPrincipal(ctx, n.writerLocked()), n.fence), n.authorLocked())
	covered := n.writes
	if !n.dirty.empty() {
		covered = 0
	}
	n.mu.Unlock()
	for !n.flushing.empty() {
		if err := n.publishRuns(ctx); err != nil {
			return n.failed(ctx, err)
		}
	}
	if len(n.flushingTail) > 0 {
		if err := n.publishTail(ctx); err != nil {
			return n.failed(ctx, err)
		}
	}
	if behind {
		return n.publish(ctx)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.unmarkLocked(covered)
	n.refusal = nil
	return nil
}

// failed looks at why publishing failed: if the file is gone for good, or the lock that it was written under, its data is too.
// So is that of a writer who has lost the permission, or whose file has become the image of a disk.
func (n *inode) failed(ctx context.Context, err error) error {
	writer, _ := dc.PrincipalOf(ctx)
	refused := dc.KindOf(err) == dc.Denied && n.fs.mayBeRefused(writer) || dc.KindOf(err) == dc.NotOwner
	n.mu.Lock()
	defer n.mu.Unlock()
	if dc.KindOf(err) != dc.Stale && !refused {
		n.refusal = n.causeLocked(ctx, err)
		return n.refusal
	}
	if n.guardLocked(ctx); !n.forfeit { // stale handles tell of that, and later ones have lost nothing
		n.loseLocked(err)
	}
	if n.dropLocked(err); refused { // the writer is told the refusal itself; to others dc.Stale says that it is not theirs
		return dc.Errorf(dc.Stale, "write", n.ino.String(), "written data was dropped: %v", err)
	}
	return err
}

// known gives the content as far as it is known, and the time of the last write.
func (n *inode) known() (*file.Content, int64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.content, n.mtime
}

// publishRuns commits the first runs of flushing, which is all of them unless they are very many.
func (n *inode) publishRuns(ctx context.Context) error {
	runs := n.flushing.runs[:min(len(n.flushing.runs), piecesCommit)]
	c, mtime := n.known()
	commit := &file.Commit{Ino: n.ino, Mtime: mtime}
	last := len(runs) == len(n.flushing.runs)
	if r := runs[0]; len(runs) == 1 && n.suitsInode(c, r) {
		commit.InlineOff, commit.Inline = r.off, r.data
		attr, err := n.commit(ctx, commit, nil, last)
		if err == nil {
			n.committed(commit, attr, len(runs))
			return nil
		}
		if !errors.Is(err, dc.Conflict) {
			return err
		}
		commit.Inline, commit.InlineOff, c = nil, 0, nil
	}
	if fold := foldable(c, runs[0].off); fold != nil {
		runs = slices.Clone(runs)
		runs[0] = run{c.InlineOff, slices.Concat(fold, runs[0].data)}
		commit.Fold, commit.FoldLen = c.Attr.Version, int64(len(fold))
	}
	durable, err := n.endangers(ctx, runs[0].off)
	if err != nil {
		return err
	}
	blocks := pack(runs, commit)
	inline := durable && n.carry(blocks, commit)
	durable = durable || time.Since(timeOf(mtime)) > freshFor/2 // after an outage; others judge by the write's time
	if !inline {
		durable = durable || n.syncing && len(blocks) == 1 // many are synced together, afterwards
		if err := n.upload(ctx, blocks, commit, durable); err != nil {
			return err
		}
	}
	attr, err := n.commit(ctx, commit, blocks, last)
	if inline && errors.Is(err, dc.Unsupported) {
		n.fs.inlinePause.begin()
		return nil // the runs are still there for the next turn of publish
	}
	if err != nil {
		return err
	}
	n.committed(commit, attr, len(runs))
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
	if set.Size == nil && set.Mode == nil && set.UID == nil && set.GID == nil {
		n.times = times
		defer func() { n.times = nil }()
	}
	if err := n.concerns(times.fence, n.publish(ctx)); err != nil || times.done == nil {
		return a, false, err
	}
	return *times.done, true, nil
}

// commit sends c, as ctx's writer. If nothing is to follow it, times that wait go with it, provided that they are the same user's, under the same fence.
func (n *inode) commit(ctx context.Context, c *file.Commit, blocks [][]byte, last bool) (file.Attr, error) {
	writer, _ := dc.PrincipalOf(ctx)
	t, dated := n.times, *c
	alone := t == nil || !last || len(n.flushingTail) > 0 || t.uid != writer.UID || t.fence != dc.FenceOf(ctx)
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
func pack(runs []run, commit *file.Commit) [][]byte {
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
		for len(r.data) > 0 {
			if part := r.data[:min(len(r.data), dc.MaxBlockBytes)]; len(part) >= dc.MaxBlockBytes/4 || len(runs) == 1 {
				closeSmall()
				blocks = append(blocks, part)
				piece(r.off, len(part), len(blocks), 0)
				r = run{r.off + int64(len(part)), r.data[len(part):]}
				continue
			}
			if len(small)+len(r.data) > dc.MaxBlockBytes {
				closeSmall()
			}
			piece(r.off, len(r.data), len(blocks)+1, int64(len(small)))
			small = append(small, r.data...)
			r.data = nil
		}
	}
	closeSmall()
	return blocks
}

// upload writes the blocks, to disk if durable, and puts their names into the commit.
func (n *inode) upload(ctx context.Context, blocks [][]byte, commit *file.Commit, durable bool) error {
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

// committed takes in that the first runs of flushing are published.
func (n *inode) committed(commit *file.Commit, attr file.Attr, runs int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.newsLocked(commit, attr)
	if n.mtime == commit.Mtime { // what is left needs a time of its own, to make another revision
		n.mtime++
	}
	rest := n.flushing.runs[runs:]
	n.flushing.giveUpSent()
	n.flushing = buffer{runs: rest}
	for _, r := range rest {
		n.flushing.bytes += int64(len(r.data))
	}
	n.accountLocked()
}

// newsLocked takes in the outcome of a commit of our own.
func (n *inode) newsLocked(commit *file.Commit, attr file.Attr) {
	n.content = n.content.After(commit, attr)
	n.order.baseAttr, n.order.baseContent, n.order.sentCtime = attr, n.content, 0
	n.trackOwnLocked(attr)
	n.advancePagesLocked(attr.Version-1, attr.Version)
	if len(n.writers) == 1 {
		n.writers[0].task.madeVersion(n.ino, attr.Version)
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
		if l.Durable {
			n.durable = l.Block
		} else {
			n.unsynced, n.commits = append(n.unsynced, l), n.commits+1
		}
	}
	n.keepUnsyncedLocked()
	if len(n.dirty.runs)+len(n.tail) > 0 {
		n.since = timeOf(n.mtime)
	}
}

// publishTail appends what waits to be appended.
func (n *inode) publishTail(ctx context.Context) error {
	tail := n.flushingTail
	c, mtime := n.known()
	add := file.Append{Ino: n.ino, Mtime: mtime}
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

// appended takes in the outcome of an append. An append whose outcome is unknown is not tried again, or it could happen twice.
func (n *inode) appended(commit *file.Commit, attr file.Attr, err error) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, ok := errors.AsType[unsentError](err); ok {
		return err
	}
	if err != nil {
		switch dc.KindOf(err) {
		case dc.Unavailable, dc.Interrupted, dc.Internal:
			n.failTree(err)
			n.noteDropLocked(err)
			n.flushingTail = nil
			n.accountLocked()
			n.loseLocked(dc.Errorf(dc.Unavailable, "append", n.ino.String(), "it is unknown whether %d bytes were appended: %w", len(commit.Inline)+appendedBytes(commit), err))
		}
		return err
	}
	n.newsLocked(commit, attr)
	n.flushingTail = nil
	n.accountLocked()
	return nil
}

func appendedBytes(c *file.Commit) int {
	if len(c.Pieces) == 0 {
		return 0
	}
	return int(c.Pieces[0].Len)
}

// causeLocked returns the full disk instead of a timeout if an earlier attempt has used the time up, waiting for room.
func (n *inode) causeLocked(ctx context.Context, err error) error {
	if end, ok := ctx.Deadline(); ok && !time.Now().Before(end) && errors.Is(n.refusal, dc.NoSpace) {
		return n.refusal
	}
	return err
}
