package queue

import (
	"cmp"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// What a round may come to, about, so that its command stays within dc.MaxCommandBytes and its view is short.
const (
	roundFlights = 8192
	roundBytes   = 16 * dc.MiB // of messages that are opened
)

// flightBytes is about what a flight takes in a command.
const flightBytes = 20

// A Round is requests that are committed together. It is valid while its view is.
type Round struct {
	// Backlogs lets the round begin backlogs, which need the format of 0.13.
	Backlogs bool
	// Statistics lets it count redeliveries and note the time of dead messages, which need the format of 0.16.
	Statistics bool

	q          *Queue
	rd         storage.Reader
	now        time.Time
	topic      *command.TopicSettings
	group      *command.TopicGroup
	local      []uint32
	partitions map[uint32]*partition

	kept    []message.Message // the last of those that it has admitted
	scouted bool
	matters bool // something has changed that could not be found again from the rows
	bytes   int
	err     error // of a batch that does not decode
}

// A partition is one that the round has looked at.
type partition struct {
	*topic.Partition
	cursor *command.TopicCursor
	opened []message.Message // the batch that was last looked into
}

// Begin starts a round, with the end of the leases whose time is over. dc.NotFound if the consumer group or its topic is gone.
func (q *Queue) Begin(rd storage.Reader, now time.Time) (*Round, error) {
	st, err := topic.State(rd, q.topic)
	if err != nil {
		return nil, err
	}
	g, err := topic.Group(rd, q.topic, q.name)
	if err != nil {
		return nil, err
	}
	if g.Id != q.id || g.Progress.Round != q.progress.Round {
		q.load(rd, g, now)
	}
	q.again = time.Time{}
	r := &Round{q: q, rd: rd, now: now, topic: st.Settings, group: g, local: topic.Local(st.Settings, q.group), partitions: map[uint32]*partition{}}
	for f, until := q.nextTimed(); f != nil && !until.After(now) && len(q.changed) < roundFlights/2; f, until = q.nextTimed() {
		q.progress.LastLapsed = max(q.progress.LastLapsed, f.Lease)
		if f.Phase == topic.Prefetched {
			f.Deliveries--
		}
		if f.Phase == topic.Leased && r.spent(f) {
			r.move(f, topic.TimedOut, 0)
		} else {
			r.move(f, topic.Waiting, 0)
		}
	}
	return r, nil
}

// Full tells that further requests must wait for the next round.
func (r *Round) Full() bool { return len(r.q.changed) >= roundFlights || r.bytes >= roundBytes }

// End finds messages for so many readers that wait, and gives the command to commit; nil if none is needed.
func (r *Round) End(waiting int) (*command.TopicDeal, error) {
	q := r.q
	letters := r.bury()
	if r.group.Fence != nil { // readers that still wait are about to be refused
		waiting = 0
	}
	r.admit(min(waiting, dc.MaxTopicTake))
	if r.Full() {
		q.again = r.now
	}
	for _, f := range q.changed {
		f.message = nil
	}
	if r.err != nil || !r.matters && len(q.changed) < roundFlights/4 {
		return nil, r.err
	}
	q.progress.Round++
	q.progress.Timed = q.timed.Len()+q.dead.Len() > 0
	deal := &command.TopicDeal{Name: q.name, Id: q.id, Progress: q.progress, Flights: make([][]byte, len(q.progress.Cursors)), DeadLetters: letters}
	slices.SortFunc(q.changed, func(a, b *flight) int {
		return cmp.Or(cmp.Compare(a.partition, b.partition), cmp.Compare(a.Offset, b.Offset))
	})
	all, begin, i := make([]byte, 0, flightBytes*len(q.changed)), 0, 0
	for _, f := range q.changed {
		for ; q.progress.Cursors[i].Partition != f.partition; i++ {
			begin = len(all)
		}
		all, f.changed = f.Append(all), false
		deal.Flights[i] = all[begin:]
	}
	q.changed = nil
	return deal, nil
}

// spent tells that a flight was delivered as often as it may be.
func (r *Round) spent(f *flight) bool {
	limit := uint64(r.group.Settings.GetMaxDeliveries())
	return limit > 0 && f.Deliveries >= limit
}

// move gives a flight its next phase.
func (r *Round) move(f *flight, phase topic.Phase, holdMs uint64) {
	if f.Phase, f.HoldMs = phase, holdMs; !phase.Held() {
		f.Token, f.reader = 0, nil
	}
	r.q.file(f, r.now)
	r.note(f)
	r.matters = true
}

func (r *Round) note(f *flight) {
	if !f.changed {
		f.changed, r.q.changed = true, append(r.q.changed, f)
	}
}

func (r *Round) partition(n uint32) *partition {
	p := r.partitions[n]
	if p == nil {
		p = &partition{Partition: topic.ReadPartition(r.rd, r.q.topic, n), cursor: topic.Cursor(r.q.progress, n)}
		r.partitions[n] = p
		if c := p.cursor; c.Next < p.First {
			r.q.progress.Expired += p.First - c.Next
			p.advance(p.First)
		}
	}
	return p
}
