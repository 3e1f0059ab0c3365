package topic

import (
	"bytes"
	"iter"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// What one tick, one sweep or one step of an upgrade does at most, about.
const (
	stepRows  = 512
	stepBytes = dc.MiB
)

// schedule has row k looked at by the first tick from a time on, which is later than now.
func (s *step) schedule(dueMs uint64, k []byte) {
	s.Set(append(key(rowTimer, dueMs), k...), nil)
	s.Emit(Scheduled{dueMs})
}

// timers is the span of those that have not fired; a scan from the first key would wade through all that are deleted.
func timers(rd storage.Reader) storage.Span {
	span := under(key(rowTimer))
	if last, ok := rd.Get(key(rowFired)); ok {
		span.Start = last
	}
	return span
}

// NextTimer tells when a tick has something to do; false if never.
func NextTimer(rd storage.Reader) (dueMs uint64, ok bool) {
	for k := range rd.Scan(timers(rd)) {
		dueMs, _ = splitKey(k)
		return dueMs, true
	}
	return 0, false
}

// A Timer is one that has not fired.
type Timer struct {
	Key   []byte // for command.TopicRelease; valid until the next timer
	DueMs uint64
	Topic uint64 // of a delayed message; 0 for any other timer
}

// Timers yields them in order, from a key on, which may be nil.
func Timers(rd storage.Reader, from []byte) iter.Seq[Timer] {
	return func(yield func(Timer) bool) {
		span := timers(rd)
		if bytes.Compare(from, span.Start) > 0 {
			span.Start = bytes.Clone(from)
		}
		for timer := range rd.Scan(span) {
			t := Timer{Key: timer}
			var row []byte
			if t.DueMs, row = splitKey(timer); row[0] == rowDelayed {
				t.Topic, _ = splitKey(row)
			}
			if !yield(t) {
				return
			}
		}
	}
}

func (s *step) releaseAhead(c *command.TopicRelease) {
	size := 0
	for _, timer := range c.Timers {
		dueMs, row := splitKey(timer)
		if dueMs > s.now() || size >= stepBytes {
			return
		}
		if _, set := s.Get(timer); set {
			s.Delete(timer)
			size += s.release(row)
		}
	}
}

func (s *step) tick() {
	span := timers(s)
	span.End = key(rowTimer, s.now()+1)
	rows, size := 0, 0
	for timer := range s.Scan(span) {
		timer = bytes.Clone(timer)
		s.Delete(timer)
		s.Set(key(rowFired), timer)
		switch _, k := splitKey(timer); k[0] {
		case rowDelayed:
			size += s.release(k)
		case rowSeen:
			s.forget(k)
		case rowTopic:
			s.lapse(k)
			return // that may have been much
		}
		if rows++; rows == stepRows || size >= stepBytes {
			return
		}
	}
}

// lapse drops the topic of row k if it is temporary and its time is over.
func (s *step) lapse(k []byte) {
	topic, _ := splitKey(k)
	if st, err := State(s, topic); err == nil && st.Settings.TemporaryMs > 0 && st.ChangedMs+st.Settings.TemporaryMs <= s.now() {
		_ = s.drop(topic, false) // it fails only for a topic that is gone
	}
}
