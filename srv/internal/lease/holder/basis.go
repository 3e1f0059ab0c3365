package holder

import (
	"slices"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// A Basis is the leases on all inodes that one answer depends on. The zero value never holds.
type Basis struct {
	cache  *Cache
	ticket Ticket
	inos   []file.Ino
}

// Rely takes in that the answer to t depends on inos.
func (c *Cache) Rely(t Ticket, g *dcpb.DataGrant, inos []file.Ino) (b Basis) {
	c.keep(t, g, func(ok func(file.Ino) bool) {
		granted := 0
		for _, ino := range inos {
			if ok(ino) {
				c.fileLocked(ino)
				granted++
			}
		}
		if granted > 0 && granted == len(inos) {
			b = Basis{c, t, inos}
		}
	})
	return b
}

// Holds tells that no change of any of the inodes has returned since the question, on any node.
func (b Basis) Holds() bool {
	c := b.cache
	if c == nil || !c.Valid() {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	changed := func(ino file.Ino) bool {
		return c.lost[ino] > b.ticket.seq || c.knownLocked(ino) == nil || c.apart(ino)
	}
	return c.conn == b.ticket.conn && b.ticket.seq >= c.floor && !slices.ContainsFunc(b.inos, changed)
}
