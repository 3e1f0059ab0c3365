package backup

import (
	"context"
	"io"

	"filippo.io/age"

	"missingos/srv/cut"
	"missingos/srv/dc"
)

const (
	windowRows = 1 << 14
	maxAnchors = 1 << 16

	maxLayers  = 32
	wasteSlack = 256 * dc.KiB // of superseded rows, which is not worth rewriting a group for
)

// A differ writes the layer that turns old rows into new ones, knowing only the fingerprints of the old.
//
// Both sequences are in key order, so a new row that equals an old one means that all old rows before that one are
// gone. The differ looks for it among the next windowRows old rows. To get past a longer run of changed or deleted
// rows it also knows anchors, which are evenly spaced old rows. A match that it misses only costs space.
type differ struct {
	out     *layerWriter
	below   []Layer
	hasher  *hasher
	summary *summary

	old     *layerReader
	scratch entry
	next    uint64 // the position of the first old row that was neither copied nor skipped
	read    uint64 // the position that old is at
	ring    []fingerprint
	window  map[fingerprint]uint64 // the rows from next to read
	anchors map[fingerprint]uint64
}

// newDiffer reads the old fingerprints once, which also checks them.
func (r *Repository) newDiffer(
	ctx context.Context, old Rows, key []byte, up *uploader, recipients []age.Recipient,
) (*differ, error) {
	var spaced []fingerprint
	stride, position := uint64(1), uint64(0)
	err := r.scan(ctx, old, nil, func(e *entry) error {
		if len(spaced) == maxAnchors {
			for i := range maxAnchors / 2 {
				spaced[i] = spaced[2*i]
			}
			spaced, stride = spaced[:maxAnchors/2], 2*stride
		}
		if position%stride == 0 {
			spaced = append(spaced, e.fingerprint)
		}
		position++
		return nil
	})
	d := &differ{
		out: newLayerWriter(up, recipients), below: old.Layers, hasher: newHasher(key), summary: newSummary(),
		old: r.openLayers(old.Layers, false), ring: make([]fingerprint, min(position, windowRows)),
		window: map[fingerprint]uint64{}, anchors: make(map[fingerprint]uint64, len(spaced)),
	}
	for i, f := range spaced {
		d.anchors[f] = uint64(i) * stride
	}
	if err == nil {
		err = d.advance(ctx, 0)
	}
	return d, err
}

// add takes the next new row.
func (d *differ) add(ctx context.Context, row cut.Row) error {
	f := d.hasher.of(row)
	d.summary.add(f, rowBytes(row))
	at, found := d.window[f]
	if !found {
		at, found = d.anchors[f]
	}
	if !found || at < d.next {
		d.out.insert(ctx, f, row)
		return d.out.err
	}
	d.out.edit(ctx, opSkip, at-d.next)
	d.out.edit(ctx, opCopy, 1)
	return d.advance(ctx, at+1)
}

// advance moves the window so that it begins at a position.
func (d *differ) advance(ctx context.Context, to uint64) error {
	size := uint64(len(d.ring))
	for i := d.next; i < min(to, d.read); i++ {
		delete(d.window, d.ring[i%size])
	}
	for d.next = to; d.read < to+size; d.read++ {
		if err := d.old.next(ctx, &d.scratch); err == io.EOF {
			break
		} else if err != nil {
			return err
		}
		if d.read >= to {
			d.ring[d.read%size], d.window[d.scratch.fingerprint] = d.scratch.fingerprint, d.read
		}
	}
	return nil
}

// finish skips the old rows that are left, and returns the new rows.
func (d *differ) finish(ctx context.Context) (Rows, error) {
	for ; ; d.read++ {
		if err := d.old.next(ctx, &d.scratch); err == io.EOF {
			break
		} else if err != nil {
			return Rows{}, err
		}
	}
	d.out.edit(ctx, opSkip, d.read-d.next)
	layers, err := d.out.flush(ctx, d.below)
	return d.summary.rows(layers), err
}

// rebase tells whether the rows should be stored again, and on which of their layers. That is so if more than half of
// what the layers hold is superseded, or if they are too many. In that case the large, low layers stay.
func (r Rows) rebase() (on Rows, ok bool) {
	var above int64
	for _, l := range r.Layers {
		above += l.Bytes
	}
	if above > 2*r.Bytes+wasteSlack {
		return Rows{}, true
	} else if len(r.Layers) <= maxLayers {
		return Rows{}, false
	}
	keep := 0
	for ; keep < maxLayers/2; keep++ {
		if above -= r.Layers[keep].Bytes; r.Layers[keep].Bytes <= above {
			break
		}
	}
	return Rows{Layers: r.Layers[:keep]}, true
}
