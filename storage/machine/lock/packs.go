package lock

import (
	"encoding/binary"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/segment"
)

// A row of history is one encoded command.LockHistory, or a pack of several with consecutive revisions, as a batch makes them: a zero byte, with
// which no message begins, and each with its length before it. The key has the last revision. So a revision is in the first row at or after its number.
//
// History is written once and dropped in order, and Badger would write it over and over while it waits for that. So a pack of some size is filed: it is a frame of a
// segment, and its row is a byte one and a command.LockFiled. That has all that the sweep needs, as a command cannot read a segment (docs/design/locks.md#history-storage).
const (
	packMark  = 0
	filedMark = 1

	packBytes    = 16 * dc.KiB // a pack ends with the revision that reaches this
	filedBytes   = 2 * dc.KiB  // a smaller one is not worth a system call
	segmentBytes = 4 * dc.MiB  // a segment ends with the pack that reaches this

	packedRevisionBytes = 512 * dc.KiB // a larger revision, which only keys make, is not packed: see parts.go
)

// A packer gathers the revisions of a batch.
type packer struct {
	row       []byte
	last      uint64
	revisions uint64
	pastKeys  [][]byte
}

// add takes the next revision, encoded.
func (p *packer) add(s *stage, revision uint64, encoded []byte) {
	if len(p.row) == 0 {
		p.row = append(p.row, packMark)
	}
	p.row, p.last = append(binary.AppendUvarint(p.row, uint64(len(encoded))), encoded...), revision
	p.revisions++
	if len(p.row) >= packBytes {
		p.flush(s)
	}
}

func (p *packer) flush(s *stage) {
	switch {
	case s.lean && len(p.row) >= filedBytes:
		s.filePack(p)
	case len(p.row) > 0:
		s.keepHistory(p.last, p.row)
	}
	*p = packer{row: p.row[:0], pastKeys: p.pastKeys[:0]}
}

func (s *stage) keepHistory(last uint64, row []byte) {
	s.state.HistoryBytes += uint64(len(row))
	s.tx.Set(numberKey(rowHistory, last), s.splitRow(last, row))
}

// filePack appends a pack to the open segment. A segment's number is the last revision of its first pack.
func (s *stage) filePack(p *packer) {
	st := s.state
	if st.Segment == 0 {
		st.Segment = p.last
	}
	f := &command.LockFiled{Segment: st.Segment, Bytes: uint64(len(p.row)), Revisions: p.revisions, PastKeys: p.pastKeys}
	length := s.tx.Append(segment.ID{Number: f.Segment}, p.row)
	f.At, f.Ends = length-f.Bytes-segment.HeaderBytes, length >= segmentBytes
	if st.SegmentLast = p.last; f.Ends {
		st.Segment, st.SegmentLast = 0, 0
	}
	st.HistoryBytes += f.Bytes
	s.tx.Set(numberKey(rowHistory, p.last), command.Append([]byte{filedMark}, f))
}

// filed reads the row of a filed pack; nil for any other row of history.
func filed(row []byte) *command.LockFiled {
	if len(row) == 0 || row[0] != filedMark {
		return nil
	}
	f := &command.LockFiled{}
	decode(row[1:], f)
	return f
}

// sweepFiled removes the index rows of the pack that ends with revision last, and its segment if no later pack is there.
func (s *stage) sweepFiled(last uint64, f *command.LockFiled) {
	s.state.HistoryBytes -= f.Bytes
	for _, k := range f.PastKeys {
		s.delete(k)
	}
	open := last == s.state.SegmentLast
	if open {
		s.state.Segment, s.state.SegmentLast = 0, 0
	}
	if open || f.Ends {
		s.tx.DropSegment(segment.ID{Number: f.Segment})
	}
}

// revisionsOf gives the encoded revisions of any row of history. r must be a view.
func revisionsOf(r storage.Reader, row []byte) [][]byte {
	if f := filed(row); f != nil {
		row, _ = storage.ReadSegment(r, segment.ID{Number: f.Segment}, f.At, f.Bytes+segment.HeaderBytes).Next()
	}
	return unpack(joinRow(r, row, func([]byte) {}))
}

// unpack gives those of one that is not filed.
func unpack(row []byte) (revisions [][]byte) {
	if len(row) == 0 || row[0] != packMark {
		return [][]byte{row}
	}
	for rest := row[1:]; len(rest) > 0; {
		size, n := binary.Uvarint(rest)
		if n <= 0 || size > uint64(len(rest)-n) {
			panic("lock: a stored pack of history does not decode")
		}
		revisions, rest = append(revisions, rest[n:n+int(size)]), rest[n+int(size):]
	}
	return revisions
}
