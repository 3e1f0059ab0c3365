package queue

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc/message"
	"missingos/storage/batch"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

const (
	deadPrefix = "dead-" // of the headers that tell a dead letter's story
	buryRetry  = time.Second
)

// bury ends flights that may not be delivered again, and gives a batch of them for the dead-letter topic, if there is one. In their own log they stay.
func (r *Round) bury() []*command.TopicPart {
	q, set := r.q, r.group.Settings
	if q.dead.Len() == 0 {
		return nil
	}
	if topic.CheckOutboxes(r.rd, set.GetDeadLetterGroup()) != nil {
		q.again = r.now.Add(buryRetry)
		return nil
	}
	b := batch.Builder{Head: batch.Head{Framing: message.Framing(set.GetDeadLetterFraming())}}
	for f := q.dead.top(); f != nil; f = q.dead.top() {
		if b.Full() || r.Full() {
			q.again = r.now
			break
		}
		m := r.content(f)
		if m == nil {
			continue
		}
		if set.GetDeadLetterTopic() != 0 {
			b.Add(r.letter(f, *m))
		}
		if q.progress.Dead++; r.Statistics {
			q.progress.LastDeadMs = uint64(r.now.UnixMilli())
		}
		r.move(f, topic.Done, 0)
	}
	if b.Count == 0 {
		return nil
	}
	return []*command.TopicPart{{Topic: set.GetDeadLetterTopic(), Group: set.GetDeadLetterGroup(), Batch: b.Finish(true)}}
}

// letter adds its story to a message, in the place of an earlier one: a message that dies again and again must not grow.
func (r *Round) letter(f *flight, m message.Message) *message.Message {
	reason := "nack"
	if f.Phase == topic.TimedOut {
		reason = "visibility timeout"
	}
	m.Headers = append(
		slices.DeleteFunc(slices.Clone(m.Headers), func(h message.Header) bool { return strings.HasPrefix(h.Name, deadPrefix) }),
		message.Header{Name: deadPrefix + "reason", Value: reason},
		message.Header{Name: deadPrefix + "deliveries", Value: strconv.FormatUint(f.Deliveries, 10)},
		message.Header{Name: deadPrefix + "topic", Value: r.group.Settings.GetTopicName()},
		message.Header{Name: deadPrefix + "group", Value: r.q.name},
		message.Header{Name: deadPrefix + "partition", Value: strconv.Itoa(int(f.partition))},
		message.Header{Name: deadPrefix + "offset", Value: strconv.FormatUint(f.Offset, 10)},
	)
	return &m
}
