package lease

import (
	"slices"

	"missingos/srv/dc/file"
)

// LeasedToOthers tells whether a session other than this one has a lease on ino.
func (t *Table) LeasedToOthers(ino file.Ino, session uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.held[ino], func(c *Conn) bool { return c.Session != session })
}

// ClaimedByOthers tells whether a session other than this one has a claim on ino.
func (t *Table) ClaimedByOthers(ino file.Ino, session uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.holdersLocked(ino), func(h *claim) bool { return h.conn.Session != session })
}
