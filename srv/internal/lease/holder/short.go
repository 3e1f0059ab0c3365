package holder

import (
	"hash/maphash"
	"sync"
	"time"

	"missingos/srv/dc"
)

// Short keeps one client's answers under short leases (srv/shortlease). The leader does not delay a mutation for the
// leases that its own client asked for earlier, so the client must give those up before it sends one. The zero value is
// ready for use.
type Short[V any] struct {
	answers Expiring[uint64, shortLease[V]] // by slotOf

	mu     sync.Mutex
	slots  map[uint64]uint64     // the number of the latest mutation of a value in a slot
	groups map[dc.GroupID]uint64 // the number of the latest mutation that gave up all of a group
}

type shortLease[V any] struct {
	table uint64
	name  string
	value V
	seq   uint64 // of the first mutation that gives it up
}

var slotSeed = maphash.MakeSeed()

func slotOf(table uint64, name string) uint64 {
	return (maphash.String(slotSeed, name) + table) % dc.MaxShortLeases
}

// Keep stores an answer whose lease was asked for at a time, with the number of the client's next mutation.
func (s *Short[V]) Keep(table uint64, name string, value V, seq uint64, asked time.Time) {
	s.answers.Put(slotOf(table, name), shortLease[V]{table, name, value, seq}, asked, dc.ShortLease)
}

// Find returns the answer about a value of group g. It must not be used unless ok.
func (s *Short[V]) Find(g dc.GroupID, table uint64, name string) (value V, ok bool) {
	slot := slotOf(table, name)
	l, until := s.answers.Peek(slot)
	s.mu.Lock()
	defer s.mu.Unlock()
	return l.value, !until.IsZero() && l.table == table && l.name == name && max(s.slots[slot], s.groups[g]) < l.seq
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
