package datafs

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// fitsInline tells whether data at off can join the inline run; the machine decides, this only saves asking in vain.
func fitsInline(c *file.Content, off int64, n int) bool {
	from, to := off, off+int64(n)
	if len(c.Inline) > 0 {
		if from > c.InlineEnd() || to < c.InlineOff {
			return false
		}
		from, to = min(from, c.InlineOff), max(to, c.InlineEnd())
	}
	return to-from <= dc.InlineFileBytes
}

// foldable gives the inline run if data at off would continue it and no extent hides a part of it.
func foldable(c *file.Content, off int64) []byte {
	if c == nil || len(c.Inline) == 0 || c.InlineEnd() != off || c.From > c.InlineOff || c.To < off {
		return nil
	}
	for _, e := range c.Extents {
		if e.Off < off && e.End() > c.InlineOff {
			return nil
		}
	}
	return c.Inline
}

// fetch asks for the extents at off: all, unless the file is known to have more than a page; then the next page for who reads on, and a few for who jumps.
func (n *inode) fetch(ctx context.Context, off int64) (err error) {
	n.mu.Lock()
	pageEnd := n.pageEnd
	n.mu.Unlock()
	var c file.Content
	switch pageEnd {
	case 0:
		c, err = n.fs.cfg.Service.Content(ctx, n.ino, 0)
	case off:
		c, err = n.fs.cfg.Service.Content(ctx, n.ino, off)
	default:
		c, err = n.fs.cfg.Service.Near(ctx, n.ino, off)
	}
	if err == nil {
		n.learn(&c)
	}
	return err
}
