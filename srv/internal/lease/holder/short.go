package holder

import (
	"hash/maphash"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/leaseclock"
)

// Short keeps one client's answers under short leases (srv/shortlease). The leader does not delay a mutation for the
// leases that its own client asked for earlier, so the client must give those up before it sends one. The zero value is
// ready for use.
type Short[V any] struct {
	mu      sync.Mutex
	answers map[uint64]*shortLease[V] // by slotOf
	slots   map[uint64]uint64         // the number of the latest mutation of a value in a slot
	groups  map[dc.GroupID]uint64     // the number of the latest mutation that gave up all of a group

	step     time.Duration // the moving average of what measureLocked is told
	measured time.Time
}

const (
	// stepsPerLease allows for the four requests that follow a lookup up to the read, and for steps that are slower.
	stepsPerLease = 8
	// stepWeight is the number of measurements that the average mostly depends on.
	stepWeight = 32
	// forgetStepAfter is the pause after which a node counts as idle.
	forgetStepAfter = 100 * time.Millisecond
)

// Terms are those of one short lease.
type Terms struct {
	Seq    uint64    // of the first mutation that gives it up
	Asked  time.Time // before the question was sent
	Length time.Duration
	Lookup bool // it came with a lookup, and has not been used since
}

type shortLease[V any] struct {
	Terms
	table uint64
	name  string
	value V
}

var slotSeed = maphash.MakeSeed()

func slotOf(table uint64, name string) uint64 {
	return (maphash.String(slotSeed, name) + table) % dc.MaxShortLeases
}

// Keep stores an answer.
func (s *Short[V]) Keep(table uint64, name string, value V, terms Terms) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.answers == nil {
		s.answers = map[uint64]*shortLease[V]{}
	}
	s.answers[slotOf(table, name)] = &shortLease[V]{terms, table, name, value}
}

// Find returns the answer about a value of group g, for a lookup or for a request that follows one. It must not be used
// unless ok.
func (s *Short[V]) Find(g dc.GroupID, table uint64, name string, lookup bool) (value V, ok bool) {
	slot := slotOf(table, name)
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.answers[slot]
	if l == nil || l.table != table || l.name != name {
		return value, false
	}
	if l.Lookup && !lookup {
		s.measureLocked(time.Since(l.Asked))
	}
	l.Lookup = false
	lasts := leaseclock.Valid(l.Asked.Add(leaseclock.Usable(l.Length)))
	return l.value, lasts && max(s.slots[slot], s.groups[g]) < l.Seq
}

// measureLocked notes the time from a lookup to the request after it. One system call makes both, so the time depends
// on the load of the node, and not on what the program does between its calls.
func (s *Short[V]) measureLocked(step time.Duration) {
	if time.Since(s.measured) > forgetStepAfter {
		s.step = 0
	}
	s.step, s.measured = s.step+(min(step, dc.LongestShortLease)-s.step)/stepWeight, time.Now()
}

// Needed is how long a lease must be to last from the lookup of a file to its read, at the node's present load.
func (s *Short[V]) Needed() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.measured) > forgetStepAfter {
		return 0
	}
	return stepsPerLease * s.step
}

// GiveUp ends the leases on a value that were asked for before the mutation seq, also those whose answer is on its way.
func (s *Short[V]) GiveUp(seq, table uint64, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	raise(&s.slots, slotOf(table, name), seq)
}

// GiveUpGroup is GiveUp for all values of a group.
func (s *Short[V]) GiveUpGroup(seq uint64, g dc.GroupID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	raise(&s.groups, g, seq)
}

func raise[K comparable](latest *map[K]uint64, key K, seq uint64) {
	if *latest == nil {
		*latest = map[K]uint64{}
	}
	(*latest)[key] = max((*latest)[key], seq)
}
