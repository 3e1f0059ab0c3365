package queue

import (
	"cmp"
	"hash/fnv"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/storage/batch"
	"missingos/storage/machine/topic"
)

// ownFlights a partition may have though the queue is full, so that the backlog of a key that is stuck stops no other partition.
const ownFlights = 64

// admit makes flights of all messages with a priority, and of others, from the partitions in turn, until so many are ready.
func (r *Round) admit(want int) {
	if want == 0 {
		return
	}
	q := r.q
	for i := 0; i < len(r.local) && !r.scouted; i++ {
		r.scout(r.partition(r.local[(q.turn+i)%len(r.local)]))
	}
	r.scouted = true
	r.refillAll()
	more := func() bool { return q.Ready() < want && !r.Full() }
	for i := 0; i < len(r.local) && more(); i++ {
		q.turn = (q.turn + 1) % len(r.local)
		n := r.local[q.turn]
		room := func() bool { return more() && (r.hasRoom() || q.flights.in(n) < ownFlights) }
		if room() {
			r.pass(r.partition(n), room)
		}
	}
}

// pass moves a partition's cursor on while more says so.
func (r *Round) pass(p *partition, more func() bool) {
	if b := r.q.begun; b != nil && b.place == (place{p.cursor.Partition, p.cursor.Next}) && b.compactions == p.Compactions {
		if r.passBatch(p, b, more); !more() {
			return
		}
	}
	for rec := range p.Records(r.rd, topic.AtOffset(p.cursor.Next)) {
		rest, err := batch.Open(rec.Batch, rec.Offset)
		r.passBatch(p, &begun{compactions: p.Compactions, timeMs: int64(rec.TimeMs), rest: rest}, more)
		if r.count(rec, err); !more() {
			return
		}
	}
	p.advance(p.Next()) // a compaction may have left nothing of the last offsets
}

// A begun is the batch in which a cursor was last moved. Finding, reading and checking it anew would cost a reader of single messages more than all else here.
type begun struct {
	place              // of the cursor
	compactions uint64 // of its partition
	timeMs      int64
	rest        batch.Reader
}

// passBatch is pass within one batch.
func (r *Round) passBatch(p *partition, b *begun, more func() bool) {
	c := p.cursor
	var m message.Message
	for r.q.begun = nil; b.rest.More() && more(); {
		if err := b.rest.Next(&m); err != nil {
			r.err = err
			return
		}
		switch m.TimeMs = b.timeMs; {
		case m.Offset < c.Next:
			continue
		case m.Priority > 0 && m.Offset < c.Scout:
			c.Ahead--
		case r.leaveInBacklog(c, &m):
		default:
			r.board(p, &m)
		}
		p.advance(m.Offset + 1)
	}
	if b.rest.More() {
		b.place, r.q.begun = place{c.Partition, c.Next}, b
	}
}

func (p *partition) advance(next uint64) {
	if p.cursor.Next = next; next >= p.cursor.Scout {
		p.cursor.Scout, p.cursor.Ahead = 0, 0
	}
}

// scout goes ahead of the cursor for messages with a priority.
func (r *Round) scout(p *partition) {
	more := func() bool { return r.q.flights.total < 2*dc.MaxTopicInFlight && !r.Full() && r.err == nil }
	for c := p.cursor; more() && !hasUrgentBacklog(c); {
		from := max(c.Scout, c.Next)
		rec := p.NextUrgent(r.rd, from)
		if rec == nil {
			return
		}
		r.open(rec, from, func(m *message.Message) bool {
			if c.Scout = m.Offset + 1; m.Priority > 0 {
				c.Ahead++
				r.board(p, m)
			}
			return more()
		})
	}
}

// open calls fn for a record's messages from an offset on, until it returns false.
func (r *Round) open(rec *topic.Record, from uint64, fn func(*message.Message) bool) {
	err := batch.Each(rec.Batch, rec.Offset, func(m *message.Message) bool {
		m.TimeMs = int64(rec.TimeMs)
		return m.Offset < from || fn(m)
	})
	r.count(rec, err)
}

// count notes a record that was opened, and what came of that.
func (r *Round) count(rec *topic.Record, err error) {
	r.err = cmp.Or(r.err, err)
	r.bytes += max(len(rec.Batch), int(rec.LogBytes))
}

func (r *Round) board(p *partition, m *message.Message) {
	n := p.cursor.Partition
	f := &flight{Flight: topic.Flight{Offset: m.Offset, Phase: topic.Waiting, Priority: uint64(m.Priority)}, partition: n, message: r.keep(m)}
	f.Key = keyOf(n, m)
	r.q.add(f, r.now)
	r.note(f)
}

// keyOf returns a message's topic.Flight.Key. Two keys with one hash wait for each other, no worse. Order is known only
// among messages of one partition and priority.
func keyOf(partition uint32, m *message.Message) uint64 {
	if len(m.Key) == 0 {
		return 0
	}
	h := fnv.New64a()
	_, _ = h.Write(m.Key)
	return h.Sum64()<<13 | uint64(partition)<<5 | uint64(m.Priority)<<1 | 1
}

// keep gives a copy of m for the time of the round.
func (r *Round) keep(m *message.Message) *message.Message {
	if len(r.kept) == cap(r.kept) {
		r.kept = make([]message.Message, 0, 1+2*cap(r.kept))
	}
	r.kept = append(r.kept, *m)
	return &r.kept[len(r.kept)-1]
}

// content reads a flight's message. If the log has it no longer, it ends the flight and gives nil.
func (r *Round) content(f *flight) *message.Message {
	if f.message != nil {
		return f.message
	}
	p := r.partition(f.partition)
	if p.find(f.Offset) == nil && f.Offset >= p.First {
		p.opened = p.opened[:0]
		for rec := range p.Records(r.rd, topic.AtOffset(f.Offset)) {
			r.open(rec, f.Offset, func(m *message.Message) bool {
				p.opened = append(p.opened, *m)
				return true
			})
			break
		}
	}
	m := p.find(f.Offset)
	if m == nil {
		r.q.progress.Expired++
		r.move(f, topic.Done, 0)
	}
	return m
}

func (p *partition) find(offset uint64) *message.Message {
	if i, ok := slices.BinarySearchFunc(p.opened, offset, func(m message.Message, o uint64) int { return cmp.Compare(m.Offset, o) }); ok {
		return &p.opened[i]
	}
	return nil
}
