package data

import (
	"bytes"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// A Stretch is neighbouring extents of a file that would fit one block.
type Stretch struct {
	Extents []file.Extent
	Bytes   int64 // that they hold
	// Dead estimates the bytes that they keep from being freed. A block's row counts extents, not bytes: each extent answers for an equal part of it.
	Dead int64
	// Joints is how many of them begin where the one before ends: so many fewer there would be in one block.
	Joints int
	Layout file.Layout // of the last
	// InSnapshot says that a snapshot may show the file. Only NextStretch sets it.
	InSnapshot bool
}

// NextStretch gives the longest stretch of the extents that begin at an offset or later. It has none at the end of the file.
func NextStretch(rd storage.Reader, ino file.Ino, from int64) (s Stretch) {
	type use struct {
		row            *command.DataBlock
		nodes          []dc.NodeID
		extents, bytes int64
	}
	uses := map[file.BlockID]*use{}
	for k, v := range rd.Scan(storage.Span{Start: extentKey(ino, from), End: extentKey(ino, maxOffset)}) {
		e := loadExtent(k, v)
		if s.Bytes+e.len > dc.MaxBlockBytes || len(s.Extents) == rowsPerStep {
			break
		}
		s.Layout = e.layout
		id := e.blockID()
		u := uses[id]
		if u == nil {
			u = &use{}
			u.row, _ = loadBlock(rd, e.block)
			u.nodes, uses[id] = nodesOf(u.row), u
		}
		u.extents, u.bytes, s.Bytes = u.extents+1, u.bytes+e.len, s.Bytes+e.len
		if n := len(s.Extents); n > 0 && s.Extents[n-1].End() == e.off {
			s.Joints++
		}
		s.Extents = append(s.Extents, e.on(u.nodes))
	}
	for _, u := range uses {
		s.Dead += max(0, int64(u.row.GetSize())*u.extents/max(int64(u.row.GetRefs()), 1)-u.bytes)
	}
	s.InSnapshot = inSnapshot(rd, ino)
	return s
}

// inSnapshot errs towards true until the collector has looked at the inode.
func inSnapshot(rd storage.Reader, ino file.Ino) bool {
	_, newest := listHead(rd)
	if newest == nil || madeAfter(ino, newest) {
		return false
	}
	var lastTag uint64
	for v := range versionsFrom(rd, inodeKey(ino), 0) {
		if v.exists {
			return true
		}
		lastTag = v.tag
	}
	return lastTag < newest.Id
}

// compact moves extents into a block that has a copy of their bytes. Blocks never change, so an extent that still lies where a piece was copied from has the
// same bytes in the copy, whatever was written meanwhile. If none does, the new block is garbage.
func (o *operation) compact(c *command.DataCompact) (*command.DataResult, error) {
	if err := checkCompact(c); err != nil {
		return nil, err
	}
	o.blocks.learn([]*command.DataLocation{c.Block})
	o.blocks.count(o.tx, c.Block.Block, 0)
	in, ok := loadInode(o.tx, file.Ino(c.Ino))
	if !ok {
		return &command.DataResult{}, nil
	}
	var moved []extent
	pieces, at := c.Pieces, int64(0) // at is where pieces[0] lies in the new block
	for _, e := range o.compactable(c) {
		for pieces[0].Off+pieces[0].Len <= e.off {
			pieces, at = pieces[1:], at+pieces[0].Len
		}
		if p := pieces[0]; e.partOf(p) {
			o.dropExtent(in, e)
			moved = join(moved, extent{off: e.off, len: e.len, block: c.Block.Block, blockOff: at + e.off - p.Off})
		}
	}
	for _, e := range moved {
		o.setExtent(in, e)
	}
	if len(moved) > 0 {
		o.nextVersion(in) // who knows a version knows its extents; the times stay, as the bytes do
		o.put(in)
	}
	return answer(in), nil
}

// compactable loads the extents that c may move, in order.
func (o *operation) compactable(c *command.DataCompact) (all []extent) {
	ino, last := file.Ino(c.Ino), c.Pieces[len(c.Pieces)-1]
	if !c.InlineOnly {
		return o.overlapping(ino, c.Pieces[0].Off, last.Off+last.Len, 2*rowsPerStep, false)
	}
	for _, p := range c.Pieces {
		if e, ok := extentAt(o.tx, ino, p.Off); ok {
			all = append(all, e)
		}
	}
	return all
}

func (e extent) partOf(p *command.DataPiece) bool {
	return p.Off <= e.off && e.end() <= p.Off+p.Len && bytes.Equal(e.block, p.Block) && e.blockOff-e.off == p.BlockOff-p.Off
}

// join adds e to extents of the same block, as a part of the last if it continues that.
func join(extents []extent, e extent) []extent {
	if n := len(extents); n > 0 {
		if last := &extents[n-1]; last.end() == e.off && last.blockOff+last.len == e.blockOff {
			last.len += e.len
			return extents
		}
	}
	return append(extents, e)
}

func checkCompact(c *command.DataCompact) error {
	var end, sum int64
	ok := len(c.Pieces) > 0 && len(c.Pieces) <= rowsPerStep && len(c.Block.GetBlock()) == file.BlockIDBytes && len(c.Block.Nodes) > 0
	for _, p := range c.Pieces {
		ok = ok && p.Off >= end && p.Off <= file.MaxFileBytes && p.Len > 0 && p.Len <= dc.MaxBlockBytes
		end, sum = p.Off+p.Len, sum+p.Len
	}
	if !ok || sum != int64(c.Block.Size) || sum > dc.MaxBlockBytes {
		return dc.Errorf(dc.Invalid, "compact", file.Ino(c.Ino).String(), "%d pieces of %d bytes are out of order, or are not what the block holds", len(c.Pieces), sum)
	}
	return nil
}
