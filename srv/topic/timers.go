package topic

import (
	"bytes"
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// Ticks fire the timers of all topics in the order of time. While they are behind, the leader reads ahead and lets the
// topics with delayed messages take turns, so that no topic waits for another's backlog.

const (
	ticksBehind   = 100 * time.Millisecond
	releaseTimers = 512 // in one command, shared by the topics
	// Each round reads this many timers ahead, and a topic's turn passes over as many of other topics.
	surveyTimers = 1 << 15
)

// overdueMessages says where the timers of each topic's delayed messages are, up to the timer that was read last.
type overdueMessages struct {
	surveyed []byte
	topics   map[uint64]*timerSpan
}

type timerSpan struct{ first, last []byte }

// releaseOverdue releases some due messages of each topic, if the first timer is late enough.
func (t *term) releaseOverdue(ctx context.Context, late time.Duration) error {
	if late < ticksBehind || t.cfg.Formats.Check(dc.Format016) != nil {
		t.overdue = overdueMessages{}
		return nil
	}
	c, nowMs := &command.TopicRelease{}, uint64(t.replica.Clock())
	err := t.replica.Local(func(rd storage.Reader) error {
		t.overdue.survey(rd, nowMs)
		c.Timers = t.overdue.takeTurns(rd)
		return nil
	})
	if err == nil && len(c.Timers) > 0 {
		_, err = t.decide(ctx, &command.TopicCommand{Op: &command.TopicCommand_Release{Release: c}})
	}
	return err
}

func (o *overdueMessages) survey(rd storage.Reader, nowMs uint64) {
	if o.topics == nil {
		o.topics = map[uint64]*timerSpan{}
	}
	read := 0
	for timer := range topic.Timers(rd, o.surveyed) {
		if read++; timer.DueMs > nowMs || read > surveyTimers {
			return
		}
		if o.surveyed = append(o.surveyed[:0], timer.Key...); timer.Topic == 0 {
			continue
		}
		span := o.topics[timer.Topic]
		if span == nil {
			span = &timerSpan{first: bytes.Clone(timer.Key)}
			o.topics[timer.Topic] = span
		}
		span.last = append(span.last[:0], timer.Key...)
	}
}

// takeTurns goes by the random order of the map, because a command may end early.
func (o *overdueMessages) takeTurns(rd storage.Reader) (timers [][]byte) {
	share := max(1, releaseTimers/max(1, len(o.topics)))
	for id, span := range o.topics {
		some, more := span.next(rd, id, share)
		if !more {
			delete(o.topics, id)
		}
		if timers = append(timers, some...); len(timers) >= releaseTimers {
			break
		}
	}
	return timers
}

// next returns the first timers of a topic. They stay in the span until they have fired, which keeps their order.
func (s *timerSpan) next(rd storage.Reader, id uint64, limit int) (timers [][]byte, more bool) {
	read := 0
	for timer := range topic.Timers(rd, s.first) {
		if bytes.Compare(timer.Key, s.last) > 0 {
			break
		}
		if len(timers) == 0 {
			s.first = append(s.first[:0], timer.Key...)
		}
		if timer.Topic == id {
			timers = append(timers, bytes.Clone(timer.Key))
		}
		if read++; len(timers) == limit || read == surveyTimers {
			return timers, true
		}
	}
	return timers, len(timers) > 0
}
