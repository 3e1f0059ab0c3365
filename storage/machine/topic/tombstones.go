package topic

import (
	"missingos/storage"
	"missingos/storage/machine/internal/idset"
)

// hasTombstone tells whether a topic was dropped for good. Its id is then never accepted again.
func hasTombstone(rd storage.Reader, topic uint64) bool {
	_, dropped := rd.Get(key(rowDropped, topic))
	return dropped || idset.Has(rd, key(rowDroppedSet), topic)
}

// setTombstone takes one bit, since a program may make a temporary topic for each of its requests.
func (s *step) setTombstone(topic uint64) {
	if s.packTombstones {
		idset.Add(s, key(rowDroppedSet), topic)
	} else {
		s.Set(key(rowDropped, topic), nil)
	}
}
