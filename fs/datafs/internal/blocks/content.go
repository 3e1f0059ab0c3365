package blocks

import (
	"context"
	"sort"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Read puts the committed bytes of [off, off+len(dst)) into dst, with zeros for what the file lacks. r follows the
// readers of that file. Later layers lie over earlier ones:
//
//  1. zeros, wherever no block will be read;
//  2. the inode's inline run;
//  3. inline extents and blocks, which do not overlap.
func (c *Cache) Read(ctx context.Context, src *Source, r *Readers, content *file.Content, off int64, dst []byte) error {
	end := min(off+int64(len(dst)), content.Attr.Size)
	clearGaps(content.Extents, off, end, dst)
	if end <= off {
		return nil
	}
	dst = dst[:end-off]

	if content.InlineOff < end && content.InlineEnd() > off {
		from := max(off, content.InlineOff)
		copy(dst[from-off:], content.Inline[from-content.InlineOff:])
	}
	overlayInline(content.Extents, off, dst)

	// Reading ahead begins when this read's own fetches are under way, so that it does not delay them.
	w := r.follow(off, end)
	src.sequential = off == 0 || w != window{}
	err := c.readBlocks(ctx, src, content.Extents, off, dst, func() {
		if w.from < w.to {
			r.reached(w, c.readAhead(ctx, src, content, w.from, w.to))
		}
	})
	if err != nil {
		return dc.Wrap(err, "read", src.ino.String())
	}
	return nil
}

// Outdated tells whether the extents of [from, to) name nodes that no longer have their blocks. It asks check about
// each of them, since that says so only once for a block.
func Outdated(extents []file.Extent, from, to int64, check func(file.Extent) bool) (outdated bool) {
	for p := range parts(extents, from, to) {
		if check(p.Extent) {
			outdated = true
		}
	}
	return outdated
}

// clearGaps zeroes dst, which begins at off, except for what blocks will fill before end.
func clearGaps(extents []file.Extent, off, end int64, dst []byte) {
	at := off
	for p := range parts(extents, off, end) {
		clear(dst[at-off : p.Off-off])
		at = p.End()
	}
	clear(dst[at-off:])
}

// overlayInline copies what inline extents have of [off, off+len(dst)) into dst.
func overlayInline(extents []file.Extent, off int64, dst []byte) {
	first := sort.Search(len(extents), func(i int) bool { return extents[i].End() > off })
	for _, e := range extents[first:] {
		if e.Off >= off+int64(len(dst)) {
			return
		}
		if from := max(off, e.Off); len(e.Inline) > 0 {
			copy(dst[from-off:], e.Inline[from-e.Off:])
		}
	}
}
