package topic

import (
	"cmp"
	"iter"
	"sort"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/batch"
	"missingos/storage/command"
	"missingos/storage/segment"
)

const (
	indexBytes = 16 * dc.KiB // of segments lie between two marks of the index, at least
	readBytes  = dc.MiB      // a walk reads more and more at a time, up to this
	// rollBytes is how much that was removed a segment may hold and still be appended to: only whole segments give their room back.
	rollBytes = dc.MiB
)

// A Mark is a place between two records of a log. All its numbers but the place in the segment only grow along the log.
type Mark struct {
	Offset      uint64 // after the messages before it
	Byte        uint64 // of the file `log`
	TimeMs      uint64 // of the record before it
	Messages    uint64 // before it
	StoredBytes uint64 // before it, in segments

	urgent      uint64 // records with a priority before it
	segment, at uint64
	index       uint64 // no row of the index before this one is of use from here on

	// latestMs is not among the fields, and is set only in Log.Next and in the index. See timestamps.go.
	latestMs uint64
}

func (m *Mark) fields() fields {
	return fields{&m.Offset, &m.Byte, &m.TimeMs, &m.Messages, &m.StoredBytes, &m.urgent, &m.segment, &m.at, &m.index}
}

// Encode gives the form that a mark has in commands.
func (m Mark) Encode() []byte { return m.fields().append(nil) }

func decodeMark(b []byte) (m Mark) {
	fields{&m.latestMs}.take(m.fields().take(b))
	return m
}

// A Record is a batch in a log. In a segment it is a frame: offset and time as uvarints, and the batch.
// A large one takes several frames (frames.go).
type Record struct {
	batch.Head
	Offset, TimeMs uint64
	Batch          []byte // stays valid after the view
	At             Mark   // before it
}

// pass moves the mark over a record that takes so many bytes of its segment.
func (m *Mark) pass(r *Record, size uint64) {
	m.Offset, m.TimeMs = r.Offset+r.Span, r.TimeMs
	m.Byte += r.LogBytes
	m.Messages += r.Count
	m.StoredBytes += size
	m.at += size
	if r.Urgent {
		m.urgent++
	}
}

func (m *Mark) roll() { m.segment, m.at = m.segment+1, 0 }

// A Log is the records between two marks, in segments and an index of its own.
type Log struct {
	ID          uint64 // 0: it has never had a record
	First, Next Mark
	indexed     uint64 // StoredBytes of the last mark of the index
	timedFrom   uint64 // one more than the offset from which timestamps are indexed; 0: they are not
}

func (l *Log) appendFields(f fields) fields {
	return append(append(append(f, &l.ID, &l.indexed), l.First.fields()...), l.Next.fields()...)
}

// Messages is how many the log has.
func (l *Log) Messages() uint64 { return l.Next.Messages - l.First.Messages }

// Bytes is what they take in the file `log`.
func (l *Log) Bytes() uint64 { return l.Next.Byte - l.First.Byte }

// appendRecord adds a batch whose head was checked. The caller stores l.
func (s *step) appendRecord(l *Log, set *command.TopicSettings, offset, timeMs uint64, b []byte) {
	if l.ID == 0 {
		l.ID = newID(s)
	}
	next := &l.Next
	if next.at >= cmp.Or(set.GetSegmentBytes(), dc.TopicSegmentBytes) {
		next.roll()
	}
	if next.StoredBytes >= l.indexed+indexBytes {
		l.indexed = next.StoredBytes
		next.index++
		next.fields().with(&next.latestMs).store(s, key(rowIndex, l.ID, next.index-1))
	}
	s.noteTimestamps(l, timeMs, b)
	r := Record{Offset: offset, TimeMs: timeMs}
	r.Head, _ = batch.ReadHead(b)
	end := s.appendFrames(segment.ID{Log: l.ID, Number: next.segment}, offset, timeMs, b)
	next.pass(&r, end-next.at)
}

// cut has a log begin at a later mark.
func (s *step) cut(l *Log, to Mark) {
	empty := to.Messages == l.Next.Messages
	if empty || to.segment == l.Next.segment && to.at >= rollBytes {
		l.Next.roll()
	}
	if empty {
		to = l.Next
	}
	if to.index > l.First.index || to.segment > l.First.segment {
		s.discard(&command.TopicGarbage{
			Start: key(rowIndex, l.ID, l.First.index), End: key(rowIndex, l.ID, to.index), Log: l.ID, FirstSegment: l.First.segment, EndSegment: to.segment,
		})
	}
	l.First = to
}

func (s *step) discardLog(l *Log) {
	if l.ID != 0 {
		s.cut(l, l.Next)
	}
	*l = Log{}
}

// A Start says where to begin reading: it holds for the marks up to the record that is wanted, and for none after it.
type Start func(Mark) bool

// AtOffset starts with the record that has an offset, or the next.
func AtOffset(offset uint64) Start { return func(m Mark) bool { return m.Offset <= offset } }

// AtByte starts with the record that has a byte of the file `log`.
func AtByte(at uint64) Start { return func(m Mark) bool { return m.Byte <= at } }

// AtTime starts with the first record of a time or later.
func AtTime(ms uint64) Start { return func(m Mark) bool { return m.TimeMs < ms } }

// Records yields the records from start on; the Record is used again for the next. rd is a view's.
func (l *Log) Records(rd storage.Reader, start Start) iter.Seq[*Record] {
	return func(yield func(*Record) bool) {
		if l.Messages() == 0 || start(l.Next) {
			return
		}
		var r Record
		var j joiner
		var taken uint64 // by the frames after m that j has got
		for m, size := l.search(rd, start), uint64(2*indexBytes); m.Messages < l.Next.Messages && m.segment <= l.Next.segment; size = min(8*size, readBytes) {
			frames := storage.ReadSegment(rd, segment.ID{Log: l.ID, Number: m.segment}, m.at+taken, size)
			if len(frames) == 0 {
				m.roll()
				taken = 0
			}
			for len(frames) > 0 {
				var payload []byte
				payload, frames = frames.Next()
				taken += uint64(segment.HeaderBytes + len(payload))
				if !j.add(&r, payload) {
					continue
				}
				r.At = m
				m.pass(&r, taken)
				taken = 0
				if !start(m) && !yield(&r) {
					return
				}
			}
		}
	}
}

// Find gives the mark before the record that start wants; the log's end if there is none.
func (l *Log) Find(rd storage.Reader, start Start) Mark {
	for r := range l.Records(rd, start) {
		return r.At
	}
	return l.Next
}

// search gives the last mark of the index for which start holds, or the log's first.
func (l *Log) search(rd storage.Reader, start Start) Mark {
	best := l.First
	beyond := func(i int) bool {
		row, _ := rd.Get(key(rowIndex, l.ID, l.First.index+uint64(i)))
		m := decodeMark(row)
		if start(m) && m.Messages >= best.Messages {
			best = m
		}
		return !start(m)
	}
	if n := int(l.Next.index - l.First.index); n > 0 && beyond(n-1) { // most readers are at the end
		sort.Search(n-1, beyond)
	}
	return best
}
