package backup

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"hash"
	"io"

	"filippo.io/age"

	"missingos/srv/cut"
	"missingos/srv/dc"
)

// An edit is a varint with the operation in its low two bits and a number of rows above them. An insert is followed by
// the fingerprints of its rows. After the last edit, the rest of the rows below are copied. So the beginning of a layer
// is a layer too, and a checkpoint can refer to it.
const (
	opCopy = iota
	opSkip
	opInsert
	opBits = 2

	fingerprintBytes = 12
	rowFrameBytes    = 256 * dc.KiB // a frame of rows or edits ends with the record that reaches this
)

// A fingerprint is a keyed hash of a row. It tells equal rows without revealing them.
type fingerprint [fingerprintBytes]byte

// A hasher makes fingerprints: the beginning of the SHA-256 of its key and the row.
type hasher struct {
	key []byte
	h   hash.Hash
	buf []byte
}

func newHasher(key []byte) *hasher { return &hasher{key: key, h: sha256.New()} }

func (h *hasher) of(row cut.Row) fingerprint {
	h.buf = binary.AppendUvarint(append(h.buf[:0], h.key...), uint64(len(row.Key)))
	h.buf = append(append(h.buf, row.Key...), row.Meta)
	h.h.Reset()
	h.h.Write(h.buf)
	h.h.Write(row.Value)
	h.buf = h.h.Sum(h.buf[:0])
	return fingerprint(h.buf)
}

func rowBytes(row cut.Row) int { return len(row.Key) + len(row.Value) }

// A summary computes the Count, Bytes and Sum of Rows.
type summary struct {
	count, bytes int64
	h            hash.Hash
	last         fingerprint // keeps the argument of add off the heap
}

func newSummary() *summary { return &summary{h: sha256.New()} }

func (s *summary) add(f fingerprint, bytes int) {
	s.count, s.bytes, s.last = s.count+1, s.bytes+int64(bytes), f
	s.h.Write(s.last[:])
}

func (s *summary) rows(layers []Layer) Rows {
	return Rows{Count: s.count, Bytes: s.bytes, Sum: hex.EncodeToString(s.h.Sum(nil)), Layers: layers}
}

// A layerWriter writes one layer. After an error it does nothing, and err holds the error.
type layerWriter struct {
	recipients  []age.Recipient
	edits, rows objectWriter
	editContent []byte
	rowContent  []byte
	op          uint64
	count       uint64 // of the edit that is not in editContent yet
	inserted    []byte // its fingerprints
	bytes       int64
	buffers     frameBuffers
	err         error
}

func newLayerWriter(up *uploader, recipients []age.Recipient) *layerWriter {
	return &layerWriter{recipients: recipients, edits: objectWriter{up: up}, rows: objectWriter{up: up}}
}

// edit applies an operation to count more rows.
func (w *layerWriter) edit(ctx context.Context, op, count uint64) {
	if count == 0 {
		return
	}
	if op != w.op || len(w.inserted) >= rowFrameBytes {
		w.endEdit(ctx)
	}
	w.op, w.count = op, w.count+count
}

func (w *layerWriter) insert(ctx context.Context, f fingerprint, row cut.Row) {
	w.edit(ctx, opInsert, 1)
	w.inserted = append(w.inserted, f[:]...)
	w.bytes += int64(rowBytes(row))
	if w.rowContent = cut.AppendRow(w.rowContent, row); len(w.rowContent) >= rowFrameBytes {
		w.endFrame(ctx, &w.rows, &w.rowContent, w.recipients)
	}
}

func (w *layerWriter) endEdit(ctx context.Context) {
	if w.count > 0 {
		w.editContent = append(binary.AppendUvarint(w.editContent, w.count<<opBits|w.op), w.inserted...)
		w.count, w.inserted = 0, w.inserted[:0]
	}
	if len(w.editContent) >= rowFrameBytes {
		w.endFrame(ctx, &w.edits, &w.editContent, nil)
	}
}

func (w *layerWriter) endFrame(ctx context.Context, to *objectWriter, content *[]byte, recipients []age.Recipient) {
	if len(*content) > 0 && w.err == nil {
		var f frame
		if f, w.err = w.buffers.encode(*content, recipients); w.err == nil {
			to.add(ctx, f)
			w.err = context.Cause(ctx)
		}
	}
	*content = (*content)[:0]
}

// flush hands everything to the uploader, and returns the layers below with this one as it is so far.
func (w *layerWriter) flush(ctx context.Context, below []Layer) ([]Layer, error) {
	if w.op != opCopy { // a final copy is implied
		w.endEdit(ctx)
	}
	w.endFrame(ctx, &w.edits, &w.editContent, nil)
	w.endFrame(ctx, &w.rows, &w.rowContent, w.recipients)
	w.edits.flush(ctx)
	w.rows.flush(ctx)
	if len(w.edits.objects) == 0 {
		return below, w.err
	}
	return append(below[:len(below):len(below)], Layer{w.edits.objects, w.rows.objects, w.bytes}), w.err
}

// A layerReader yields the rows of a stack of layers. The nil reader has no rows.
type layerReader struct {
	below *layerReader
	edits contentReader
	rows  *contentReader // nil if only fingerprints are read
	op    uint64
	left  uint64 // rows of the current edit
	ended bool   // there are no more edits
}

// An entry is a row with its fingerprint.
type entry struct {
	fingerprint fingerprint
	row         cut.Row
}

func (r *Repository) openLayers(layers []Layer, withRows bool) (top *layerReader) {
	for _, l := range layers {
		top = &layerReader{below: top, edits: contentReader{repo: r, objects: l.Edits}}
		if withRows {
			top.rows = &contentReader{repo: r, objects: l.Rows}
		}
	}
	return top
}

// next reads a row into e, or returns io.EOF.
func (r *layerReader) next(ctx context.Context, e *entry) error {
	if r == nil {
		return io.EOF
	}
	for {
		if err := r.nextEdit(ctx); err == io.EOF {
			return r.below.next(ctx, e)
		} else if err != nil {
			return err
		}
		r.left--
		if r.op == opInsert {
			return r.nextInserted(ctx, e)
		}
		if err := r.below.next(ctx, e); err == io.EOF {
			return r.edits.damaged(errMalformed)
		} else if err != nil || r.op == opCopy {
			return err
		}
	}
}

// nextEdit makes left positive, or returns io.EOF.
func (r *layerReader) nextEdit(ctx context.Context) error {
	if r.left > 0 {
		return nil
	} else if r.ended {
		return io.EOF
	}
	if err := r.edits.fill(ctx); err != nil {
		r.ended = err == io.EOF
		return err
	}
	var err error
	if r.op, r.left, r.edits.rest, err = takeEdit(r.edits.rest); err != nil {
		return r.edits.damaged(err)
	}
	return nil
}

func (r *layerReader) nextInserted(ctx context.Context, e *entry) (err error) {
	e.fingerprint, r.edits.rest = fingerprint(r.edits.rest), r.edits.rest[fingerprintBytes:]
	if r.rows == nil {
		return nil
	}
	if err := r.rows.fill(ctx); err == io.EOF {
		return r.edits.damaged(errMalformed)
	} else if err != nil {
		return err
	}
	if e.row, r.rows.rest, err = cut.TakeRow(r.rows.rest); err != nil {
		return r.rows.damaged(errMalformed)
	}
	return nil
}

// scan calls fn for each of the rows, and then checks their Sum. If key is nil it reads only the fingerprints, and
// otherwise it checks each row against its fingerprint.
func (r *Repository) scan(ctx context.Context, rows Rows, key []byte, fn func(*entry) error) error {
	from, sum, h := r.openLayers(rows.Layers, key != nil), newSummary(), newHasher(key)
	var e entry
	for {
		err := from.next(ctx, &e)
		if err == io.EOF {
			break
		} else if err != nil {
			return err
		} else if key != nil && h.of(e.row) != e.fingerprint {
			return r.inconsistent(rows)
		}
		sum.add(e.fingerprint, 0)
		if err := fn(&e); err != nil {
			return err
		}
	}
	if rows.Sum != "" && rows.Sum != sum.rows(nil).Sum {
		return r.inconsistent(rows)
	}
	return nil
}

// inconsistent is the error for objects that are intact by themselves but do not produce the rows that they should.
func (r *Repository) inconsistent(rows Rows) error {
	where := r.store.String()
	if objects := rows.objects(); len(objects) > 0 {
		where = r.path(objects[len(objects)-1].Name)
	}
	return dc.Errorf(dc.Corrupt, "", where, "is damaged: the stored rows are not those that the manifest describes")
}
