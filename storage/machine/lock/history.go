package lock

import (
	"iter"
	"sort"

	"google.golang.org/protobuf/encoding/protowire"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// History yields the changes from revision from on, in order. r must be a view, and the caller must have checked from against Totals.
func History(r storage.Reader, from dc.Revision) iter.Seq[*command.LockHistory] {
	span := prefixed([]byte{rowHistory})
	span.Start = numberKey(rowHistory, uint64(from))
	return func(yield func(*command.LockHistory) bool) {
		for k, row := range r.Scan(span) {
			revisions := revisionsOf(r, row)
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
	if c, ok := r.(*cachedView); ok {
		return c.revision(rev)
	}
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
	sweepPacked   = 4
	sweepRowBytes = 64 * dc.KiB // so many bytes count as another row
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
		s.delete(k)
		if f := filed(row); f != nil {
			s.sweepFiled(s.state.Swept, f)
			n += int(f.Revisions) / sweepPacked
			if s.state.KeySpaces { // a revision may have thousands of events
				n += max(0, len(f.PastKeys)-int(f.Revisions))
			}
			continue
		}
		row = joinRow(s, row, s.delete)
		s.state.HistoryBytes -= uint64(len(row))
		revisions, paths := unpack(row), 0
		for i, b := range revisions {
			for path := range indexedPaths(b) {
				rev := s.state.Swept - uint64(len(revisions)-1-i)
				s.delete(pastKey(string(path), rev))
				s.sweepGone(string(path), rev)
				paths++
			}
		}
		if s.state.KeySpaces { // a row may have megabytes
			n += len(row) / sweepRowBytes
		}
		if n += paths; row[0] == packMark {
			n += len(revisions)/sweepPacked - paths
		}
	}
	s.state.Swept = s.state.Compacted
	return &command.LockResult{}, nil
}

// indexedPaths yields the paths of an encoded revision's events that have index rows. Decoding all of it would cost as much as making it did.
func indexedPaths(revision []byte) iter.Seq[[]byte] {
	const eventsField, pathField, beforeField, chainedField = 3, 2, 6, 7
	return func(yield func([]byte) bool) {
		for field, event := range fields(revision) {
			if field != eventsField {
				continue
			}
			var path []byte
			var last protowire.Number // fields are encoded in the order of their numbers
			for field, value := range fields(event) {
				if field == pathField {
					path = value
				} else if field == beforeField || field == chainedField {
					last = field
				}
			}
			if last == beforeField && !yield(path) {
				return
			}
		}
	}
}

// fields yields those of an encoded message, with their values if they are bytes, text or messages.
func fields(b []byte) iter.Seq2[protowire.Number, []byte] {
	return func(yield func(protowire.Number, []byte) bool) {
		for len(b) > 0 {
			field, kind, n := protowire.ConsumeField(b)
			if n < 0 {
				panic("lock: a stored revision does not decode")
			}
			var value []byte
			if kind == protowire.BytesType {
				value, _ = protowire.ConsumeBytes(b[protowire.SizeTag(field):n])
			}
			if b = b[n:]; !yield(field, value) {
				return
			}
		}
	}
}
