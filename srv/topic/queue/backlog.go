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

// keyFlights is how many flights a key gets while the queue is full.
const keyFlights = 64

func (q *Queue) depth(key uint64) int {
	if f := q.youngest[key]; f != nil {
		return f.depth
	}
	return 0
}

// hasRoom tells whether the cursors may go on. They pass a full queue only if nothing can be delivered from it.
func (r *Round) hasRoom() bool {
	q := r.q
	return q.flights.total < dc.MaxTopicInFlight ||
		r.Backlogs && q.Ready() == 0 && q.flights.total-q.deep < dc.MaxTopicInFlight
}

func findBacklog(c *command.TopicCursor, key uint64) (i int, found bool) {
	return slices.BinarySearchFunc(c.Backlogs, key, func(b *command.TopicBacklog, key uint64) int {
		return cmp.Compare(b.Key, key)
	})
}

// hasUrgentBacklog tells whether a backlog has a priority. The scout would overtake it.
func hasUrgentBacklog(c *command.TopicCursor) bool {
	const priorityBits = 0b11110 // see keyOf
	return slices.ContainsFunc(c.Backlogs, func(b *command.TopicBacklog) bool { return b.Key&priorityBits != 0 })
}

// leaveInBacklog reports whether the message at the cursor joins or begins a backlog.
func (r *Round) leaveInBacklog(c *command.TopicCursor, m *message.Message) bool {
	mayBegin := r.Backlogs && r.q.flights.total >= dc.MaxTopicInFlight
	if len(m.Key) == 0 || len(c.Backlogs) == 0 && !mayBegin {
		return false
	}
	key := keyOf(c.Partition, m)
	i, found := findBacklog(c, key)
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
	for _, c := range r.q.progress.Cursors {
		for len(c.Backlogs) > 0 && !r.Full() && r.err == nil {
			var first *command.TopicBacklog
			for _, b := range c.Backlogs {
				if r.q.depth(b.Key) < keyFlights/2 && (first == nil || b.Next < first.Next) {
					first = b
				}
			}
			if first == nil {
				break
			}
			r.refill(r.partition(c.Partition), first)
			c.Backlogs = slices.DeleteFunc(c.Backlogs, func(b *command.TopicBacklog) bool { return b.Count == 0 })
		}
	}
}

// refill reads the log from a backlog's offset until that key has enough flights. The backlogs that start on the way
// get theirs too, so that keys which are consumed at one pace share the reading.
func (r *Round) refill(p *partition, first *command.TopicBacklog) {
	c, start := p.cursor, first.Next
	from, at := max(start, p.First), start
	full := map[*command.TopicBacklog]bool{}
	more := func() bool { return first.Count > 0 && !full[first] && !r.Full() && r.err == nil }
	for rec := range p.Records(r.rd, topic.AtOffset(from)) {
		r.open(rec, from, func(m *message.Message) bool {
			if at = min(m.Offset+1, c.Next); m.Offset >= c.Next {
				return false
			}
			if i, found := findBacklog(c, keyOf(c.Partition, m)); found {
				if b := c.Backlogs[i]; start <= b.Next && b.Next <= m.Offset && !full[b] {
					r.board(p, m)
					b.Count, b.Next, full[b] = b.Count-1, at, r.q.depth(b.Key) >= keyFlights
				}
			}
			return first.Count > 0 && !full[first]
		})
		if at == c.Next || !more() {
			break
		}
	}
	if more() { // retention or a compaction has removed the rest
		r.q.progress.Expired, first.Count = r.q.progress.Expired+first.Count, 0
	}
	for _, b := range c.Backlogs {
		if start <= b.Next && !full[b] {
			b.Next = max(b.Next, at)
		}
	}
}
