package datafs

import (
	"context"
	"errors"
	"time"

	"missingos/fs/datafs/internal/blocks"
	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// changesSeen is how often a read starts over because a block it wanted has been deleted: the file was overwritten meanwhile.
const changesSeen = 5

func timeOf(unixNano int64) time.Time { return time.Unix(0, unixNano) }

// A view is what one read sees: committed content and what lies over it, taken at one moment.
type view struct {
	content *file.Content
	source  blocks.Source
	local   writes.View
}

// look takes a view for reading [off, end).
func (n *inode) look(ctx context.Context, off, end int64) (_ *view, err error) {
	for err == nil {
		n.mu.Lock()
		switch c := n.content; {
		case c == nil || off < c.From || off >= c.To:
			n.mu.Unlock()
			err = n.fetch(ctx, off)
		case n.writes.BeforeView(&n.last, n.bufferClaim) != writes.None:
			n.mu.Unlock()
			err = n.removeObstacle(ctx)
		default:
			v := &view{c, n.fs.blocks.SourceOf(ctx, n.ino, &n.last), n.writes.View(c.Attr.Size, off, end)}
			n.mu.Unlock()
			return v, nil
		}
	}
	return nil, err
}

// forget drops content that turned out to be old.
func (n *inode) forget(c *file.Content) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.content == c {
		n.content = nil
	}
}

// refresh asks whether the content known is the current one, for reads that the kernel does not check itself.
func (n *inode) refresh(ctx context.Context) error {
	a, err := n.fs.cfg.Service.Stat(ctx, n.ino, 0)
	if err == nil {
		_, err = n.settled(ctx, a)
	}
	return err
}

// read fills dst from off on; less than that only at the end of the file.
func (n *inode) read(ctx context.Context, off int64, dst []byte) (int, error) {
	got, tried := 0, uint64(0)
	for try := 0; got < len(dst); {
		v, err := n.look(ctx, off+int64(got), off+int64(len(dst)))
		if err != nil {
			return 0, err
		}
		m, err := n.readView(ctx, v, off+int64(got), dst[got:])
		if errors.Is(err, dc.NotFound) {
			n.forget(v.content)
			// A worker is refused a block as soon as the file has changed, so only tries at one version count.
			if version := v.content.Attr.Version; n.fs.cfg.Worker && version != tried {
				try, tried = 0, version
			}
			if try++; try < changesSeen {
				continue
			}
			err = dc.Errorf(dc.Corrupt, "read", n.ino.String(), "a block of the file is lost: %w", err)
		}
		if err != nil {
			return 0, err
		}
		if m == 0 {
			break
		}
		got += m
	}
	return got, nil
}

// readView reads from a view, up to the end of what its content covers.
func (n *inode) readView(ctx context.Context, v *view, off int64, dst []byte) (int, error) {
	end := min(off+int64(len(dst)), v.local.Size)
	if end <= off {
		return 0, nil
	}
	if off < v.content.To && end > v.content.To {
		end = v.content.To
	}
	dst = dst[:end-off]
	if err := n.readPublished(ctx, v, off, dst); err != nil {
		return 0, err
	}
	if n.fs.extents != nil && blocks.Outdated(v.content.Extents, off, end, n.fs.extents.Outdated) {
		n.forget(v.content)
	}
	v.local.Overlay(off, dst)
	return len(dst), nil
}

// readPublished fills dst with the content of a view. A lost block is no error where buffered writes replace it.
func (n *inode) readPublished(ctx context.Context, v *view, off int64, dst []byte) error {
	read := func(from, to int64) error {
		return n.fs.blocks.Read(ctx, &v.source, &n.readers, v.content, from, dst[from-off:to-off])
	}
	end := off + int64(len(dst))
	if err := read(off, end); v.local.Empty() || !errors.Is(err, dc.Corrupt) && !errors.Is(err, dc.NotFound) {
		return err
	}
	for _, r := range v.local.Published(off, end) {
		if err := read(r.From, r.To); err != nil {
			return err
		}
	}
	return nil
}
