package backup

import (
	"context"
	"errors"
	"io"
	"slices"

	"missingos/srv/dc"
)

const (
	// maxCorrectedBytes bounds what correctBit searches, which takes time in proportion to the square of the size.
	maxCorrectedBytes = 48 * dc.KiB
	// A damaged object is read in such pieces, so that a bad sector costs only its own.
	damagedReadBytes = 256 * dc.KiB
)

// A lenientReader reads the content of a series of objects, and goes on after damage. It takes a damaged frame from the
// object's copy, or else searches for the next intact one.
type lenientReader struct {
	backup   *Backup
	objects  []Object // not opened yet
	precious bool     // a lost frame costs more than its own content, so a flipped bit is searched for
	frames   *frameReader
	damaged  *damagedObject // replaces frames from the first damage on

	rest   []byte // of the current frame; the caller consumes it, and may keep it
	at     frameLocation
	damage error // why the latest frame that is lost could not be read
}

// A damagedObject is what can be read of an object and of its copy.
type damagedObject struct {
	Object
	versions [][]byte
	offset   int64 // of the next frame
	cause    error
}

// errLost says that frames have been skipped. The next call continues after them.
var errLost = errors.New("frames are lost")

// fill makes rest non-empty, or returns io.EOF or errLost.
func (r *lenientReader) fill(ctx context.Context) error {
	for len(r.rest) == 0 {
		var b frameBuffers
		f, err := r.nextFrame(ctx, &b)
		if err == io.EOF && len(r.objects) > 0 {
			r.frames, r.damaged, r.objects = r.backup.repo.frames(ctx, r.objects[0]), nil, r.objects[1:]
			continue
		} else if err != nil {
			return err
		}
		if r.rest, err = b.decode(f, r.backup.repo.identities); err != nil {
			return r.malformed(err)
		}
	}
	return nil
}

// malformed is for content that is wrong although its checksum is right. No drive does that, and nothing is salvaged.
func (r *lenientReader) malformed(cause error) error { return r.backup.repo.damaged(r.at.pack, cause) }

func (r *lenientReader) nextFrame(ctx context.Context, b *frameBuffers) (frame, error) {
	if r.frames == nil {
		return frame{}, io.EOF
	}
	if r.damaged == nil {
		o, offset := r.frames.object, r.frames.offset
		f, err := r.frames.next(b)
		r.at = frameLocation{o.Name, offset, frameHeaderBytes + len(f.payload)}
		if !isDamage(err) || r.backup.repo.pruned(ctx, r.backup.ID) {
			return f, err
		}
		r.damaged = &damagedObject{Object: o, offset: offset, cause: err}
		if err := r.damaged.read(ctx, r.backup.repo); err != nil {
			return frame{}, err
		}
	}
	d := r.damaged
	if d.offset >= d.Size {
		return frame{}, io.EOF
	}
	f, ok := d.frameAt(d.offset)
	if !ok {
		end := d.nextIntact()
		if r.precious {
			f, ok = d.corrected(ctx, end)
		}
		if !ok {
			r.backup.noteDamage(d.Name, d.cause)
			d.offset, r.damage = end, d.cause
			return frame{}, errLost
		}
	}
	r.backup.noteDamage(d.Name, d.cause)
	r.at = frameLocation{d.Name, d.offset, frameHeaderBytes + len(f.payload)}
	d.offset += int64(r.at.length)
	return f, nil
}

func (d *damagedObject) read(ctx context.Context, repo *Repository) error {
	for _, name := range []string{d.Name, copyOf(d.Name)} {
		var data []byte
		for at := 0; int64(at) < d.Size && len(data) == at; at += damagedReadBytes {
			piece := make([]byte, min(damagedReadBytes, d.Size-int64(at)))
			n, err := repo.store.ReadAt(ctx, name, piece, int64(at))
			if errors.Is(err, dc.Corrupt) {
				n = len(piece) // the checksums tell what is in it
			} else if err != nil && !errors.Is(err, dc.NotFound) {
				return err
			}
			data = append(data, piece[:n]...)
		}
		d.versions = append(d.versions, data)
	}
	return nil
}

func (d *damagedObject) frameAt(offset int64) (frame, bool) {
	for _, data := range d.versions {
		data = data[min(offset, int64(len(data))):]
		if size, err := frameBytes(data); err != nil || size == frameHeaderBytes { // no frame is empty, but zeros are
			continue
		}
		if f, err := parseFrame(data, d.Name, offset); err == nil {
			return f, true
		}
	}
	return frame{}, false
}

// nextIntact returns the offset of the next frame that can be read, or the object's size. A checksum covers the offset
// and the object's name, so the bytes of a frame that a user has stored are not taken for one.
func (d *damagedObject) nextIntact() int64 {
	for offset := d.offset + 1; offset < int64(max(len(d.versions[0]), len(d.versions[1]))); offset++ {
		if _, ok := d.frameAt(offset); ok {
			return offset
		}
	}
	return d.Size
}

// corrected returns the frame from offset to end, if it has only one flipped bit.
func (d *damagedObject) corrected(ctx context.Context, end int64) (f frame, ok bool) {
	if end > int64(len(d.versions[0])) {
		return f, false
	}
	data := slices.Clone(d.versions[0][d.offset:end])
	ok = correctBit(ctx, data, func() bool {
		var err error
		f, err = parseFrame(data, d.Name, d.offset)
		return err == nil
	})
	return f, ok
}

// correctBit flips one bit of data after the other until it is intact, and tells whether it is.
func correctBit(ctx context.Context, data []byte, intact func() bool) bool {
	if len(data) > maxCorrectedBytes {
		return false
	}
	for i := 0; i < len(data) && ctx.Err() == nil; i++ {
		for bit := range 8 {
			if data[i] ^= 1 << bit; intact() {
				return true
			}
			data[i] ^= 1 << bit
		}
	}
	return false
}
