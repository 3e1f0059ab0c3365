package queue

import (
	"container/heap"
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
	flights  map[place]*flight
	count    map[uint32]int     // of them, by partition
	youngest map[uint64]*flight // of each key
	ready    flightHeap
	timed    flightHeap
	dead     flightHeap
	changed  []*flight // since the last command
	begun    *begun    // nil: none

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
	until          time.Time
	reader         *Reader          // nil if it took the message from another leader
	message        *message.Message // during the round that admitted it
	older, younger *flight          // with the same key
	in             *flightHeap
	index          int
}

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
	byOrder := func(a, b *flight) bool {
		return a.Priority > b.Priority || a.Priority == b.Priority && a.order < b.order
	}
	return &Queue{
		group: g, topic: topic, name: name, flights: map[place]*flight{}, count: map[uint32]int{}, youngest: map[uint64]*flight{},
		ready: flightHeap{less: byOrder}, dead: flightHeap{less: byOrder}, timed: flightHeap{less: func(a, b *flight) bool { return a.until.Before(b.until) }},
	}
}

// Forget drops all that is known, after a round that may not have been committed.
func (q *Queue) Forget() { *q = *New(q.group, q.topic, q.name) }

// Ready is how many messages could be delivered at once.
func (q *Queue) Ready() int { return q.ready.Len() }

// Due tells when a round has something to do without a request; false if never.
func (q *Queue) Due() (at time.Time, ok bool) {
	at = q.again
	if f := q.timed.top(); f != nil && (at.IsZero() || f.until.Before(at)) {
		at = f.until
	}
	return at, !at.IsZero()
}

// load reads the flights; those that are timed get their whole time again.
func (q *Queue) load(rd storage.Reader, g *command.TopicGroup, now time.Time) {
	q.Forget()
	q.id, q.progress = g.Id, g.Progress
	for _, c := range g.Progress.Cursors {
		for stored := range topic.Flights(rd, q.topic, g.Id, c) {
			q.add(&flight{Flight: stored, partition: c.Partition}, now)
		}
	}
}

func (q *Queue) add(f *flight, now time.Time) {
	q.admitted++
	q.count[f.partition]++
	f.order = q.admitted
	q.flights[place{f.partition, f.Offset}] = f
	if f.Key != 0 {
		if f.older = q.youngest[f.Key]; f.older != nil {
			f.older.younger = f
		}
		q.youngest[f.Key] = f
	}
	q.file(f, now)
}

// file puts a flight where its phase says.
func (q *Queue) file(f *flight, now time.Time) {
	if f.in != nil {
		heap.Remove(f.in, f.index)
	}
	switch f.Phase {
	case topic.Waiting:
		if f.older == nil {
			heap.Push(&q.ready, f)
		}
	case topic.Leased, topic.Resting:
		f.until = now.Add(time.Duration(f.HoldMs) * time.Millisecond)
		heap.Push(&q.timed, f)
	case topic.Rejected, topic.TimedOut:
		heap.Push(&q.dead, f)
	case topic.Done:
		q.remove(f, now)
	}
}

func (q *Queue) remove(f *flight, now time.Time) {
	delete(q.flights, place{f.partition, f.Offset})
	q.count[f.partition]--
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

// A flightHeap implements heap.Interface; its flights know where they are.
type flightHeap struct {
	all  []*flight
	less func(a, b *flight) bool
}

func (h *flightHeap) top() *flight {
	if len(h.all) == 0 {
		return nil
	}
	return h.all[0]
}

func (h *flightHeap) Len() int           { return len(h.all) }
func (h *flightHeap) Less(i, j int) bool { return h.less(h.all[i], h.all[j]) }

func (h *flightHeap) Swap(i, j int) {
	h.all[i], h.all[j] = h.all[j], h.all[i]
	h.all[i].index, h.all[j].index = i, j
}

func (h *flightHeap) Push(x any) {
	f := x.(*flight)
	f.in, f.index, h.all = h, len(h.all), append(h.all, f)
}

func (h *flightHeap) Pop() any {
	last := len(h.all) - 1
	f := h.all[last]
	f.in, h.all[last], h.all = nil, nil, h.all[:last]
	return f
}
