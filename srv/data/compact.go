package data

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// Copier reads blocks and writes new ones. client.Data is one.
type Copier interface {
	ReadBlock(ctx context.Context, ino file.Ino, id file.BlockID, nodes []dc.NodeID, off int64, dst []byte) (int, error)
	WriteDurable(ctx context.Context, ino file.Ino, data []byte) (file.Location, error)
}

// CompactConfig says how files that are written in small pieces are compacted (docs/design/blocks.md#compaction). Without Blocks they are not.
type CompactConfig struct {
	Blocks Copier
	// Allowed says dc.Unsupported while some node of the cluster cannot apply commands of data.CompactVersion. Default: all can.
	Allowed func() error
	// BackedUp tells whether the cluster gets backups, which would store each copy again. Default: it does not.
	BackedUp func() bool
}

func (c CompactConfig) allowed() error {
	if c.Allowed == nil {
		return nil
	}
	return c.Allowed()
}

const (
	// A stretch is copied if that saves so many extents, or frees half of what it holds and at least so many bytes.
	worthJoints = 128
	worthDead   = 256 * dc.KiB
	// busyJoints replaces worthJoints for a full stretch of a busy file. Random pages of 4 KiB make so many when they
	// have overwritten half of it.
	busyJoints = 768
	// A neglected stretch has so many dead bytes for each live one, or extents of this size on average.
	neglectedDead        = 3
	neglectedExtentBytes = dc.KiB
	// pieceCreditBytes is the least that a written piece adds to its file's credit. It bounds the number of extents.
	pieceCreditBytes = 4 * dc.KiB

	wearShare      = 4   // a file is gone through when one in so many of its extents is new, or of its bytes overwritten: so looking costs a constant a write
	turnStretches  = 256 // that are looked at before the next file has its turn
	compactRest    = 3   // times as long as a turn took, unless a writer is ahead
	compactTimeout = 30 * time.Second
	compactBackoff = 5 * time.Second
	delegatedRest  = 10 * time.Millisecond // the turn of a file that is delegated

	// A writer that overwrites the whole file, and at least aheadBytes, during one pass is slowed down to aheadRate bytes a second.
	aheadBytes = 256 * dc.MiB
	aheadRate  = 16 * dc.MiB
	aheadPause = 500 * time.Millisecond // of one commit, at most
)

// wear notes that a file was given pieces, in blocks, and has the attributes a now.
func (s *Service) wear(g dc.GroupID, a *dcpb.DataAttr, pieces int, blocks ...*dcpb.DataLocation) {
	if t := s.leaders.Of(g); t != nil && pieces > 0 && s.cfg.Compact.Blocks != nil && s.cfg.Compact.allowed() == nil {
		t.worn.note(file.Ino(a.GetIno()), pieces, bytesOf(blocks), a.GetAllocated())
	}
}

func bytesOf(blocks []*dcpb.DataLocation) (n int64) {
	for _, b := range blocks {
		n += int64(b.GetSize())
	}
	return n
}

// slowDown delays a commit of blocks to a file whose compaction does not keep up: else dead bytes would fill the disks.
func (s *Service) slowDown(ctx context.Context, g dc.GroupID, ino file.Ino, blocks []*dcpb.DataLocation) {
	if t := s.leaders.Of(g); t != nil && len(blocks) > 0 && t.worn.isAhead(ino) {
		retry.Sleep(ctx, min(aheadPause, time.Duration(bytesOf(blocks))*time.Second/aheadRate))
	}
}

// tendExtents compacts worn files, a stretch of each in turn, until ctx ends.
func (s *Service) tendExtents(ctx context.Context, r replica.Replica, t *term) {
	for {
		p, ok := t.worn.next(ctx)
		if !ok {
			return
		}
		began := time.Now()
		err := s.compactTurn(ctx, r, &p)
		if t.worn.noteOutcome(p, err) {
			s.report(ctx, r, "compact files", err)
		}
		p.done = p.done || err != nil // what is in its way is not to hold up writers; their writes bring it here again
		rest := compactRest * time.Since(began)
		if hurry := t.worn.turned(p); err != nil {
			rest = compactBackoff
		} else if hurry {
			continue
		}
		retry.Sleep(ctx, rest)
	}
}

// compactTurn goes on through a file until it has copied a stretch.
func (s *Service) compactTurn(ctx context.Context, r replica.Replica, p *pass) error {
	if d, _ := delegationOf(r, p.ino); d != nil { // a recall would end its node's session, or drop a silent node's log
		retry.Sleep(ctx, delegatedRest)
		return nil
	}
	backedUp := s.cfg.Compact.BackedUp != nil && s.cfg.Compact.BackedUp()
	for range turnStretches {
		var stretch data.Stretch
		err := r.Local(func(rd storage.Reader) error {
			if data.LoadShare(rd).Free(p.ino) {
				stretch = data.NextStretch(rd, p.ino, p.at)
			}
			return nil
		})
		n := len(stretch.Extents)
		if p.done = n == 0; p.done {
			return err
		}
		copies := p.decide(stretch, backedUp || stretch.InSnapshot)
		if p.paused {
			return nil
		}
		p.at = stretch.Extents[n-1].End()
		if copies {
			p.extents += n - stretch.Joints
			return s.compactInPass(ctx, r, p, stretch)
		}
		p.extents += n
	}
	return nil
}

// compactInPass copies a stretch. On full stores the pass goes on with those that free space, in the reserve for that.
func (s *Service) compactInPass(ctx context.Context, r replica.Replica, p *pass, stretch data.Stretch) error {
	if freesSpace(stretch) {
		ctx = file.WithReserve(ctx, file.ShrinkReserve)
	}
	err := s.compact(ctx, r, &command.DataCompact{Ino: uint64(p.ino)}, stretch)
	if err != nil { // a debt for no copy would pause the next attempt
		p.spentBytes = 0
	}
	if dc.KindOf(err) != dc.NoSpace {
		return err
	}
	p.full = true
	if !freesSpace(stretch) {
		return nil
	}
	p.postponed = true // no write may come to begin another pass
	return err
}

func freesSpace(s data.Stretch) bool { return !s.InSnapshot && s.Dead >= max(s.Bytes/2, worthDead) }

// decide tells whether to copy the next stretch, or pauses the pass before it. The old blocks of a kept file stay in a
// snapshot or backup, so no more of it is copied than is written
// (docs/design/blocks.md#files-with-snapshots-or-backups).
func (p *pass) decide(s data.Stretch, kept bool) (copies bool) {
	switch {
	case p.full && !freesSpace(s):
		return false
	case !worthCopying(s, p.busy || kept):
		p.postponed = p.postponed || !kept && worthCopying(s, false)
		return false
	case !kept, p.first && isNeglected(s):
		return true
	case p.inDebt:
		p.paused, p.postponed = !p.first, p.postponed || p.first
		return false
	}
	p.spentBytes = s.Bytes
	return true
}

// isNeglected tells a stretch that the paused passes of earlier leaders have not reached for long.
func isNeglected(s data.Stretch) bool {
	return s.Dead >= neglectedDead*s.Bytes || int64(s.Joints)*neglectedExtentBytes >= s.Bytes
}

// worthCopying asks for more of a busy file, whose writer would soon fragment the copy again.
func worthCopying(s data.Stretch, busy bool) bool {
	joints := worthJoints
	if busy {
		joints = max(joints, int(busyJoints*s.Bytes/dc.MaxBlockBytes))
	}
	return s.Joints >= joints || s.Dead >= max(s.Bytes/2, worthDead)
}

// compact copies a stretch into a new block, which is on disk before the old ones can go. If the outcome is unknown that is left to the collection of orphans.
func (s *Service) compact(ctx context.Context, r replica.Replica, c *command.DataCompact, stretch data.Stretch) error {
	ino := file.Ino(c.Ino)
	ctx, cancel := context.WithTimeout(ctx, compactTimeout)
	defer cancel()
	bytes, err := gather(ctx, s.cfg.Compact.Blocks, ino, stretch)
	if kind := dc.KindOf(err); kind == dc.NotFound || kind == dc.Corrupt { // overwritten meanwhile, or left to repair
		return nil
	} else if err != nil {
		return err
	}
	began := r.Clock()
	l, err := s.cfg.Compact.Blocks.WriteDurable(file.WithLayout(ctx, stretch.Layout), ino, bytes)
	if err != nil {
		return err
	}
	if err := s.recallInode(ctx, r, ino, 0); err != nil {
		return err
	}
	id := r.NewID()
	l.WrittenMs = began // by the same clock
	if err := l.Timely(id.Issued); err != nil {
		return err
	}
	c.Block = &command.DataLocation{Block: l.Block.Bytes(), Size: uint32(l.Bytes)}
	c.Block.Nodes = dc.ConvertIDs[uint64](l.Nodes)
	for _, e := range stretch.Extents {
		c.Pieces = append(c.Pieces, &command.DataPiece{Off: e.Off, Len: e.Len, Block: e.Block.Bytes(), BlockOff: e.BlockOff})
	}
	op := &command.DataCommand_Compact{Compact: c}
	_, err = propose(ctx, r, id, &command.DataCommand{Version: data.CompactVersion, Op: op})
	return err
}

// gather reads the bytes of a stretch, with one read of each block: a block is verified in units that hold many small extents.
func gather(ctx context.Context, blocks Copier, ino file.Ino, stretch data.Stretch) ([]byte, error) {
	type source struct {
		from, to int64 // in the block
		extents  []file.Extent
	}
	sources, at := map[file.BlockID]*source{}, int64(0)
	out := make([]byte, stretch.Bytes)
	for _, e := range stretch.Extents {
		e.Off, at = at, at+e.Len // from here on its place in the copy
		if len(e.Inline) > 0 {
			copy(out[e.Off:], e.Inline)
			continue
		}
		src := sources[e.Block]
		if src == nil {
			src = &source{from: e.BlockOff}
			sources[e.Block] = src
		}
		src.from, src.to, src.extents = min(src.from, e.BlockOff), max(src.to, e.BlockOff+e.Len), append(src.extents, e)
	}
	var room []byte
	for id, src := range sources {
		size := int(min(src.to-src.from, dc.MaxBlockBytes))
		room = slices.Grow(room[:0], size)
		part := room[:size]
		n, err := blocks.ReadBlock(ctx, ino, id, src.extents[0].Nodes, src.from, part)
		if err != nil {
			return nil, err
		}
		if int64(n) < src.to-src.from {
			return nil, dc.Errorf(dc.Corrupt, "compact", ino.String(),
				"block %s is shorter than the extents that refer to it", id)
		}
		for _, e := range src.extents {
			copy(out[e.Off:e.End()], part[e.BlockOff-src.from:])
		}
	}
	return out, nil
}
