package lock

import (
	"encoding/binary"
	"iter"
	"sort"

	"google.golang.org/protobuf/encoding/protowire"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// A row of history is one encoded command.LockHistory, or a pack of several with consecutive revisions, as a batch makes them: a zero byte, with
// which no message begins, and each with its length before it. The key has the last revision. So a revision is in the first row at or after its number.
const (
	packMark  = 0
	packBytes = 16 * dc.KiB // a pack ends with the revision that reaches this
)

// A packer gathers the revisions of a batch.
type packer struct {
	row  []byte
	last uint64
}

// add takes the next revision, encoded.
func (p *packer) add(s *stage, revision uint64, encoded []byte) {
	if len(p.row) == 0 {
		p.row = append(p.row, packMark)
	}
	p.row, p.last = append(binary.AppendUvarint(p.row, uint64(len(encoded))), encoded...), revision
	if len(p.row) >= packBytes {
		p.flush(s)
	}
}

func (p *packer) flush(s *stage) {
	if len(p.row) > 0 {
		s.keepHistory(p.last, p.row)
		p.row = p.row[:0]
	}
}

func (s *stage) keepHistory(last uint64, row []byte) {
	s.state.HistoryBytes += uint64(len(row))
	s.tx.Set(numberKey(rowHistory, last), row)
}

// unpack gives the encoded revisions of a row.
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

// History yields the changes from revision from on, in order. The caller must have checked from against Totals.
func History(r storage.Reader, from dc.Revision) iter.Seq[*command.LockHistory] {
	span := prefixed([]byte{rowHistory})
	span.Start = numberKey(rowHistory, uint64(from))
	return func(yield func(*command.LockHistory) bool) {
		for k, row := range r.Scan(span) {
			revisions := unpack(row)
			wanted := min(uint64(len(revisions)), number(k[1:])-uint64(from)+1)
			for _, b := range revisions[len(revisions)-int(wanted):] {
				h := &command.LockHistory{}
				if decode(b, h); !yield(h) {
					return
				}
			}
		}
	}
}

// revision reads one; nil if it is not in the history.
func revision(r storage.Reader, rev uint64) *command.LockHistory {
	for h := range History(r, dc.Revision(rev)) {
		if h.Revision == rev {
			return h
		}
		break
	}
	return nil
}

// RevisionClock gives the cluster clock of a revision, Unix milliseconds; 0 if it is not in the history.
func RevisionClock(r storage.Reader, rev uint64) int64 { return revision(r, rev).GetClockMs() }

// RevisionBefore gives the last revision of the history from before a cluster clock; what is compacted if there is none. Clocks never go back
// from revision to revision, so it searches by halves.
func RevisionBefore(r storage.Reader, st *command.LockState, clockMs int64) uint64 {
	n := sort.Search(int(st.Revision-st.Compacted), func(i int) bool {
		return RevisionClock(r, st.Compacted+1+uint64(i)) >= clockMs
	})
	return st.Compacted + uint64(n)
}

const (
	sweepRows = 256 // about so many rows one command removes
	// So many revisions of a pack count as one row: batches make history faster than single commands, and the sweep must keep up.
	sweepPacked = 4
)

// compact forgets history up to c.Through. Readers see the new bound at once; rows go in bounded steps, a pack with its last revision.
func (s *stage) compact(c *command.LockCompact) (*command.LockResult, error) {
	if c.Through > s.state.Revision {
		return nil, dc.Errorf(dc.Invalid, "lock.compact", "", "revision %d is in the future: the store is at %d", c.Through, s.state.Revision)
	}
	s.state.Compacted = max(s.state.Compacted, c.Through)
	span := storage.Span{Start: numberKey(rowHistory, s.state.Swept+1), End: numberKey(rowHistory, s.state.Compacted+1)}
	n := 0
	for k, row := range s.Scan(span) {
		if n >= sweepRows {
			return &command.LockResult{More: true}, nil
		}
		n++
		s.state.Swept = number(k[1:])
		s.state.HistoryBytes -= uint64(len(row))
		s.delete(k)
		revisions, paths := unpack(row), 0
		for i, b := range revisions {
			for path := range indexedPaths(b) {
				s.delete(pastKey(string(path), s.state.Swept-uint64(len(revisions)-1-i)))
				paths++
			}
		}
		if n += paths; row[0] == packMark {
			n += len(revisions)/sweepPacked - paths
		}
	}
	s.state.Swept = s.state.Compacted
	return &command.LockResult{}, nil
}

// indexedPaths yields the paths of an encoded revision's events that note what was before. Decoding all of it would cost as much as making it did.
func indexedPaths(revision []byte) iter.Seq[[]byte] {
	const eventsField, pathField, beforeField = 3, 2, 6
	return func(yield func([]byte) bool) {
		for field, event := range longFields(revision) {
			if field != eventsField {
				continue
			}
			var path []byte
			for field, value := range longFields(event) {
				if field == pathField {
					path = value
				} else if field == beforeField && !yield(path) { // fields are encoded in the order of their numbers
					return
				}
			}
		}
	}
}

// longFields yields those of an encoded message that are bytes, text or messages.
func longFields(b []byte) iter.Seq2[protowire.Number, []byte] {
	return func(yield func(protowire.Number, []byte) bool) {
		for len(b) > 0 {
			field, kind, n := protowire.ConsumeField(b)
			if n < 0 {
				panic("lock: a stored revision does not decode")
			}
			value, _ := protowire.ConsumeBytes(b[protowire.SizeTag(field):n])
			if b = b[n:]; kind == protowire.BytesType && !yield(field, value) {
				return
			}
		}
	}
}
