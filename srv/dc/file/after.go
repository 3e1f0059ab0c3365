package file

import (
	"slices"
	"sort"
)

// InlineEnd is the offset after the inline run.
func (c *Content) InlineEnd() int64 { return c.InlineOff + int64(len(c.Inline)) }

// After gives the content as it is once commit, which led to attr, is applied to c, or nil if something else came between, or c is nil.
func (c *Content) After(commit *Commit, attr Attr) *Content {
	if c == nil || attr.Version != c.Attr.Version+1 {
		return nil
	}
	next := &Content{Attr: attr, InlineOff: c.InlineOff, Inline: c.Inline, Extents: slices.Clone(c.Extents), From: c.From, To: c.To}
	if commit.Inline != nil {
		next.Extents = replace(next.Extents, Extent{Off: commit.InlineOff, Len: int64(len(commit.Inline))})
		mergeInline(next, commit.InlineOff, commit.Inline)
		return next
	}
	blocks := commit.BlocksByID()
	for _, p := range commit.Pieces {
		coverInline(next, p.Off, p.Off+p.Len)
		if p.Off < c.To && p.Off+p.Len > c.From {
			l := blocks[p.Block]
			next.Extents = replace(next.Extents, Extent{p.Off, p.Len, p.Block, p.BlockOff, l.Nodes, l.InlineOf(p)})
		}
	}
	if len(next.Extents) > 2*MaxExtentsPage {
		return nil
	}
	return next
}

// BlocksByID returns the blocks that the commit's pieces lie in.
func (c *Commit) BlocksByID() map[BlockID]Location {
	blocks := make(map[BlockID]Location, len(c.Blocks))
	for _, l := range c.Blocks {
		blocks[l.Block] = l
	}
	return blocks
}

// InlineExtentBytes returns how many bytes its inline extents have.
func (c *Content) InlineExtentBytes() (n int) {
	for i := range c.Extents {
		n += len(c.Extents[i].Inline)
	}
	return n
}

// replace puts e over extents, in place. Without a block it is a hole.
func replace(extents []Extent, e Extent) []Extent {
	i := sort.Search(len(extents), func(i int) bool { return extents[i].End() > e.Off })
	j := sort.Search(len(extents), func(j int) bool { return extents[j].Off >= e.End() })
	with := make([]Extent, 0, 3)
	if i < j && extents[i].Off < e.Off {
		with = append(with, extents[i].Part(extents[i].Off, e.Off))
	}
	if !e.Block.IsZero() {
		with = append(with, e)
	}
	if i < j && extents[j-1].End() > e.End() {
		with = append(with, extents[j-1].Part(e.End(), extents[j-1].End()))
	}
	return slices.Replace(extents, i, j, with...)
}

func mergeInline(c *Content, off int64, data []byte) {
	if len(c.Inline) == 0 {
		c.InlineOff, c.Inline = off, data
		return
	}
	from, to := min(off, c.InlineOff), max(off+int64(len(data)), c.InlineEnd())
	merged := make([]byte, to-from)
	copy(merged[c.InlineOff-from:], c.Inline)
	copy(merged[off-from:], data)
	c.InlineOff, c.Inline = from, merged
}

// coverInline gives up what [from, to) covers of the inline run.
func coverInline(c *Content, from, to int64) {
	end := c.InlineEnd()
	switch {
	case len(c.Inline) == 0 || from >= end || to <= c.InlineOff:
	case from <= c.InlineOff && to >= end:
		c.InlineOff, c.Inline = 0, nil
	case from <= c.InlineOff:
		c.InlineOff, c.Inline = to, c.Inline[to-c.InlineOff:]
	case to >= end:
		c.Inline = c.Inline[:from-c.InlineOff]
	default:
		c.Inline = slices.Clone(c.Inline)
		clear(c.Inline[from-c.InlineOff : to-c.InlineOff])
	}
}
