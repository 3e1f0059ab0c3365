package extents

import (
	"context"
	"iter"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Holes yields the bounds of the holes in [from, to), as far as c covers that.
func Holes(c *file.Content, from, to int64) iter.Seq2[int64, int64] {
	return func(yield func(from, to int64) bool) {
		at, end := from, min(to, c.To)
		gap := func(to int64) bool {
			before, after := min(to, max(c.InlineOff, at)), max(at, min(c.InlineEnd(), to))
			if len(c.Inline) == 0 {
				before, after = to, to
			}
			return (at >= before || yield(at, before)) && (after >= to || yield(after, to))
		}
		for _, e := range c.Extents {
			if !gap(min(e.Off, end)) {
				return
			}
			at = max(at, e.End())
		}
		gap(end)
	}
}

// Seek finds the first offset from off on that is in data, or in a hole (the end of the file is one). contentAt gives
// the page of extents at an offset. Each round finds out whether the position is in data, and moves it to the next
// place where that may change.
func Seek(
	ctx context.Context, ino file.Ino, contentAt func(context.Context, int64) (*file.Content, error),
	off int64, data bool,
) (int64, error) {
	if off < 0 {
		return 0, dc.Errorf(dc.NoDevice, "lseek", ino.String(), "offset %d is before the beginning of the file", off)
	}
	for at := off; ; {
		c, err := contentAt(ctx, at)
		if err != nil {
			return 0, err
		}
		if at >= c.Attr.Size {
			if off >= c.Attr.Size || data {
				return 0, dc.Errorf(dc.NoDevice, "lseek", ino.String(), "no data from offset %d on", off)
			}
			return c.Attr.Size, nil
		}
		in, next := false, min(c.To, c.Attr.Size) // whether at is in data, and where that may change
		if c.InlineOff <= at && at < c.InlineEnd() {
			in, next = true, min(next, c.InlineEnd())
		} else if at < c.InlineOff {
			next = min(next, c.InlineOff)
		}
		for _, e := range c.Extents {
			switch {
			case e.Off <= at && at < e.End():
				in, next = true, e.End()
			case at < e.Off && !in:
				next = min(next, e.Off)
			}
		}
		if in == data {
			return at, nil
		}
		at = next
	}
}
