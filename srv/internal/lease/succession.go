package lease

import "time"

// A succession ends a new leader's wait for its predecessor's leases early. The predecessor names the sessions that may
// hold any. Each of them gives up its leases before it connects here, and says when it has its claims back. If a
// message is missing, the leader waits for the time of a lease, as it does after a failure.
type succession struct {
	awaited   map[uint64]bool // nil until the predecessor has spoken
	reclaimed map[uint64]bool // sessions that have spoken before it
}

// HandOver is Resign, and lists the sessions whose leases may still last. ok is false if those of an earlier leader
// may.
func (t *Table) HandOver() (sessions []uint64, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	ok = t.leading && t.heir == nil
	now := time.Now()
	for _, c := range t.conns {
		if now.Before(c.until) {
			sessions = append(sessions, c.Session)
		}
	}
	t.resignLocked()
	return sessions, ok
}

// Inherit takes another leader's result of HandOver, if adjacent says that its term was the one just before this one.
// That is called under the lock, so that no later term can begin in between.
func (t *Table) Inherit(sessions []uint64, adjacent func() bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := &t.succession
	if t.heir == nil || s.awaited != nil || !adjacent() {
		return
	}
	s.awaited = map[uint64]bool{}
	for _, session := range sessions {
		if !s.reclaimed[session] {
			s.awaited[session] = true
		}
	}
	t.endWaitLocked()
}

// Reclaimed notes that the connection's node has all claims that it relies on.
func (c *Conn) Reclaimed() {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	c.reclaimedLocked()
}

// End ends the connection of a node that has given up all its leases and claims.
func (c *Conn) End() {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	c.reclaimedLocked()
	c.endLocked()
}

func (c *Conn) reclaimedLocked() {
	if t := c.table; !c.ended && t.heir != nil {
		t.succession.reclaimed[c.Session] = true
		delete(t.succession.awaited, c.Session)
		t.endWaitLocked()
	}
}

func (t *Table) endWaitLocked() {
	if awaited := t.succession.awaited; awaited != nil && len(awaited) == 0 {
		t.heir.endLocked()
	}
}
