package kv_test

import (
	"errors"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
)

func TestAChmodProtectsThePastOfARowThatIsInAnotherGroupNow(t *testing.T) {
	// The range at "m" has the new name, and the one at "" the old name.
	for _, tt := range []struct{ movesBefore, movesAfter []string }{
		{movesBefore: []string{"m"}}, {movesAfter: []string{"m"}}, {movesAfter: []string{""}},
	} {
		inWorld(t, 2, func(s spread) {
			move := func(ranges []string) {
				for _, start := range ranges {
					s.must(s.Move(s.ctx, s.table, start, home+1))
				}
			}
			s.table.Mode = 0o777
			owner := dc.WithPrincipal(s.ctx, dc.Principal{UID: 8, GID: 8, Node: 1})
			other := dc.WithPrincipal(s.ctx, dc.Principal{UID: 9, GID: 9, Node: 1})
			s.must(s.SetTableHistory(s.ctx, s.table, time.Hour), s.Split(s.ctx, s.table, "m"))
			move(tt.movesBefore)
			row, err := s.Put(owner, s.table, "a", client.KVPut{Data: []byte("secret"), Mode: 0o644})
			s.must(err)
			_, _, err = s.GetAt(other, s.table, "a", row.Revision, true)
			s.must(err, s.Rename(owner, s.table, "a", "z", false))
			move(tt.movesAfter)
			s.must(s.SetAttr(owner, s.table, "z", new(uint32(0o600)), nil, nil, nil))
			if _, value, err := s.GetAt(other, s.table, "a", row.Revision, true); !errors.Is(err, dc.Denied) {
				s.Errorf("%q: another user gets %q, %v", tt, value, err)
			}
			if _, value, err := s.GetAt(owner, s.table, "a", row.Revision, true); string(value) != "secret" {
				s.Errorf("%q: the owner gets %q, %v", tt, value, err)
			}
		})
	}
}
