package queue

import (
	"cmp"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// The messages of one key are delivered one at a time, so they can fill the queue while readers have nothing to do.
// The cursor then leaves further messages of that key in the log, as a backlog with an offset of its own, and goes on
// to other keys (docs/design/topics.md#consumer-groups).

const (
	// keyFlights is how many flights a key gets while the queue is full.
	keyFlights = 64
	// spareFlights is the room beyond dc.MaxTopicInFlight for other keys. It bounds the number of backlogs too.
	spareFlights = dc.MaxTopicInFlight / 2
)

func (q *Queue) depth(key uint64) int {
	if f := q.youngest[key]; f != nil {
		return f.depth
	}
	return 0
}

// hasRoom tells whether the cursors may go on.
func (r *Round) hasRoom() bool {
	q := r.q
	return q.flights.total < dc.MaxTopicInFlight ||
		r.Backlogs && q.flights.total-q.deep < dc.MaxTopicInFlight && q.flights.total < dc.MaxTopicInFlight+spareFlights
}

// leaveInBacklog reports whether the message at the cursor joins or begins a backlog.
func (r *Round) leaveInBacklog(c *command.TopicCursor, m *message.Message) bool {
	mayBegin := r.Backlogs && r.q.flights.total >= dc.MaxTopicInFlight
	if m.Priority > 0 || len(m.Key) == 0 || len(c.Backlogs) == 0 && !mayBegin {
		return false
	}
	key := keyOf(c.Partition, m)
	i, found := slices.BinarySearchFunc(c.Backlogs, key, func(b *command.TopicBacklog, key uint64) int {
		return cmp.Compare(b.Key, key)
	})
	if !found {
		if !mayBegin || r.q.depth(key) < keyFlights {
			return false
		}
		c.Backlogs = slices.Insert(c.Backlogs, i, &command.TopicBacklog{Key: key, Next: m.Offset})
	}
	c.Backlogs[i].Count++
	return true
}

// refillAll makes flights for the keys with a backlog that are running out of them, and ends the empty backlogs.
func (r *Round) refillAll() {
	for i := 0; i < len(r.q.progress.Cursors); i++ {
		c := r.q.progress.Cursors[i]
		c.Backlogs = slices.DeleteFunc(c.Backlogs, func(b *command.TopicBacklog) bool {
			if r.q.depth(b.Key) < keyFlights/2 && !r.Full() {
				r.refill(r.partition(c.Partition), b)
			}
			return b.Count == 0
		})
	}
}

func (r *Round) refill(p *partition, b *command.TopicBacklog) {
	more := func() bool { return b.Count > 0 && r.q.depth(b.Key) < keyFlights && r.err == nil }
	for rec := range p.Records(r.rd, topic.AtOffset(max(b.Next, p.First))) {
		r.open(rec, max(b.Next, p.First), func(m *message.Message) bool {
			if m.Offset < p.cursor.Next && keyOf(p.cursor.Partition, m) == b.Key {
				r.board(p, m)
				b.Count--
			}
			b.Next = m.Offset + 1
			return b.Next < p.cursor.Next && more()
		})
		if b.Next >= p.cursor.Next {
			break
		}
		if !more() || r.Full() {
			return
		}
	}
	r.q.progress.Expired += b.Count // retention or a compaction has removed them
	b.Count = 0
}
