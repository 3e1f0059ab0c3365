package backup

import (
	"context"
	"errors"
	"io"
	"strings"

	"missingos/srv/dc"
)

// copyPrefix is before the name of a file for its second copy. Releases before 0.16 ignore such names.
const copyPrefix = "copies/"

func copyOf(name string) string { return copyPrefix + strings.ReplaceAll(name, "/", "-") }

// originalOf is the inverse of copyOf. It returns "" for any other name.
func originalOf(name string) string {
	rest, ok := strings.CutPrefix(name, copyPrefix)
	name = strings.Replace(rest, "-", "/", 1)
	if id, isManifest := strings.CutPrefix(name, manifestPrefix); ok &&
		(isManifest && numberOf(id) > 0 || objectPattern.MatchString(name)) {
		return name
	}
	return ""
}

// copied returns the objects that are stored twice, because their loss would cost far more than their size. The edits
// of a lowest layer are not among them: they follow from its rows.
func (m *Manifest) copied() (all []Object) {
	if !m.Copies {
		return nil
	}
	add := func(rows Rows, withRows bool) {
		for i, l := range rows.Layers {
			if i > 0 {
				all = append(all, l.Edits...)
			}
			if withRows {
				all = append(all, l.Rows...)
			}
		}
	}
	add(m.BlockIndex, true)
	for _, g := range m.Groups {
		add(g.Rows, g.Kind == dc.KindMeta || g.Kind == dc.KindJobs)
	}
	return all
}

// storeCopies makes the copies that the backup lacks, also of what an earlier release has stored.
func (c *creation) storeCopies(ctx context.Context, l *listing) error {
	c.m.Copies = true
	for _, o := range c.m.copied() {
		name := copyOf(o.Name)
		if l.sizes[name] == o.Size {
			continue
		}
		c.up.written += o.Size
		c.up.start(func() error {
			data := make([]byte, o.Size)
			n, err := c.repo.store.ReadAt(ctx, o.Name, data, 0)
			if isDamage(err) {
				c.warn("%v; store everything again with --full", err)
				return nil
			} else if err != nil {
				return err
			}
			return c.replace(ctx, l, name, data[:n])
		})
	}
	return c.up.wait(ctx)
}

// replace stores a copy under a name that a damaged one, or a run that failed, may have taken.
func (c *creation) replace(ctx context.Context, l *listing, name string, data []byte) error {
	if _, taken := l.sizes[name]; taken {
		if err := c.repo.store.Remove(ctx, name); err != nil {
			return err
		}
	}
	return c.repo.store.Put(ctx, name, data)
}

// warnOfCopies names the copies of the backup that a run builds on which are missing or of the wrong size.
func (c *creation) warnOfCopies(l *listing, base *Manifest) {
	copied := base.copied()
	if size := l.sizes[manifestPrefix+base.ID]; base.Copies && size > 0 {
		copied = append(copied, Object{manifestPrefix + base.ID, size})
	}
	for _, o := range copied {
		if err := c.repo.present(l, Object{copyOf(o.Name), o.Size}); err != nil {
			c.warn("%v; it was a second copy, and the new backup gets all of its own", err)
		}
	}
}

// checkCopies notes the copies of a backup that are damaged or missing. It can be restored without them.
func (v *verification) checkCopies(ctx context.Context, m *Manifest) error {
	if !m.Copies {
		return nil
	}
	_, err := v.readManifestAt(ctx, copyOf(manifestPrefix+m.ID))
	errs := []error{err}
	for _, o := range m.copied() {
		errs = append(errs, v.once(copyOf(o.Name), func() error { return v.checkCopy(ctx, o) }))
	}
	for _, err := range errs {
		if err != nil && !isDamage(err) {
			return err
		} else if err != nil && !v.pruned(ctx, m.ID) {
			v.note(err)
		}
	}
	return nil
}

func (v *verification) checkCopy(ctx context.Context, o Object) error {
	name := copyOf(o.Name)
	if err := v.present(v.listing, Object{name, o.Size}); err != nil {
		return err
	}
	from, b := v.openObject(ctx, name, int(min(o.Size, readAheadBytes))), new(frameBuffers)
	for offset := int64(0); offset < o.Size; {
		f, err := b.readFrame(from, o.Name, offset)
		if errors.Is(err, io.EOF) || err == errTruncated || err == errChecksum {
			return v.damaged(name, err)
		} else if err != nil {
			return err
		}
		offset += int64(frameHeaderBytes + len(f.payload))
	}
	return nil
}
