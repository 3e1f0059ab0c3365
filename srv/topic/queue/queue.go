package queue

import (
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// A Queue is one consumer group. It reads its rows with the first round, and again when they are not as it left them.
type Queue struct {
	group dc.GroupID
	topic uint64
	name  string

	id       uint64 // of the consumer group; 0: not read
	progress *command.TopicProgress
	flights  flightTable
	youngest map[uint64]*flight // of each key
	deep     int                // flights that have keyFlights older ones with their key
	ready    flightHeap
	timed    flightHeap // by the nanoseconds from loaded until their time is over
	dead     flightHeap
	changed  []*flight // since the last command
	begun    *begun    // nil: none

	loaded   time.Time
	admitted uint64    // counts flights, for their order
	turn     int       // among the partitions
	again    time.Time // when what the last round left undone is to be taken up; zero: nothing
}

type place struct {
	partition uint32
	offset    uint64
}

type flight struct {
	topic.Flight
	partition      uint32
	changed        bool
	order          uint64
	reader         *Reader          // nil if it took the message from another leader
	message        *message.Message // during the round that admitted it
	older, younger *flight          // with the same key
	depth          int              // of the youngest: how many flights have its key
	in             *flightHeap
	index          int
}

// rank orders flights by priority, and then as they were admitted.
func (f *flight) rank() int64 { return int64(f.order) - int64(f.Priority)<<55 }

// A Reader is who holds messages or waits for some.
type Reader struct {
	dc.Principal
	ID      uint64
	SinceMs int64
}

// Member describes a reader that holds so many messages; with none it waits.
func (r *Reader) Member(leased uint32) *dcpb.TopicMember {
	return &dcpb.TopicMember{Reader: r.ID, Node: uint64(r.Node), Pid: r.PID, Command: r.Command, SinceMs: r.SinceMs, Leased: leased, Waiting: leased == 0}
}

// New makes the queue of a topic's consumer group in Raft group g.
func New(g dc.GroupID, topic uint64, name string) *Queue {
	return &Queue{group: g, topic: topic, name: name, youngest: map[uint64]*flight{}}
}

// Forget drops all that is known, after a round that may not have been committed.
func (q *Queue) Forget() { *q = *New(q.group, q.topic, q.name) }

// Ready is how many messages could be delivered at once.
func (q *Queue) Ready() int { return q.ready.Len() }

// Due tells when a round has something to do without a request; false if never.
func (q *Queue) Due() (at time.Time, ok bool) {
	at = q.again
	if f, until := q.nextTimed(); f != nil && (at.IsZero() || until.Before(at)) {
		at = until
	}
	return at, !at.IsZero()
}

// nextTimed gives the flight whose time is over first, and when; nil if none is timed.
func (q *Queue) nextTimed() (f *flight, until time.Time) {
	if q.timed.Len() == 0 {
		return nil, until
	}
	return q.timed.top(), q.loaded.Add(time.Duration(q.timed.all[0].rank))
}

// load reads the flights; those that are timed get their whole time again.
func (q *Queue) load(rd storage.Reader, g *command.TopicGroup, now time.Time) {
	q.Forget()
	q.id, q.progress, q.loaded = g.Id, g.Progress, now
	for _, c := range g.Progress.Cursors {
		for stored := range topic.Flights(rd, q.topic, g.Id, c) {
			q.add(&flight{Flight: stored, partition: c.Partition}, now)
		}
	}
}

func (q *Queue) add(f *flight, now time.Time) {
	q.admitted++
	f.order = q.admitted
	q.flights.add(f)
	if f.Key != 0 {
		if f.older, f.depth = q.youngest[f.Key], 1; f.older != nil {
			f.older.younger, f.depth = f, f.older.depth+1
		}
		if f.depth > keyFlights {
			q.deep++
		}
		q.youngest[f.Key] = f
	}
	q.file(f, now)
}

// file puts a flight where its phase says.
func (q *Queue) file(f *flight, now time.Time) {
	if f.in != nil {
		f.in.remove(f)
	}
	switch f.Phase {
	case topic.Waiting:
		if f.older == nil {
			q.ready.push(f, f.rank())
		}
	case topic.Leased, topic.Prefetched, topic.Resting:
		q.timed.push(f, int64(now.Sub(q.loaded)+time.Duration(f.HoldMs)*time.Millisecond))
	case topic.Rejected, topic.TimedOut:
		q.dead.push(f, f.rank())
	case topic.Done:
		q.remove(f, now)
	}
}

func (q *Queue) remove(f *flight, now time.Time) {
	q.flights.remove(f)
	if youngest := q.youngest[f.Key]; youngest != nil {
		if youngest.depth > keyFlights {
			q.deep--
		}
		if youngest.depth--; youngest == f && f.older != nil {
			f.older.depth = f.depth
		}
	}
	if f.older != nil {
		f.older.younger = f.younger
	}
	switch {
	case f.younger != nil:
		if f.younger.older = f.older; f.younger.in == nil {
			q.file(f.younger, now)
		}
	case f.older != nil:
		q.youngest[f.Key] = f.older
	default:
		delete(q.youngest, f.Key)
	}
	f.Flight = topic.Flight{Offset: f.Offset}
}
