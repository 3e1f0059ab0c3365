package replication

import "time"

// noteIdleLocked keeps the time without work from counting as a stall. Balancing gives up after a failure and begins
// again later, so the time in between is no idle time.
func (c *Manager) noteIdleLocked() {
	s := &c.status
	failing := s.failedAt.After(s.advancedAt) && time.Since(s.failedAt) < 2*retryMost
	if len(c.entries)+len(c.retries)+len(c.noted) == 0 && !c.checking && !failing || time.Now().Before(c.pausedUntil) {
		s.advancedAt = time.Now()
	}
}

// leftLocked estimates the bytes that are yet to be copied. The queue holds only the next of them.
func (c *Manager) leftLocked() uint64 {
	s, staying := &c.status, c.view.Load().staying
	var missing uint64
	for n, blocks := range s.copies {
		if n.has > 0 {
			missing += blocks * uint64(max(min(n.wanted, staying)-n.has, 0))
		}
	}
	left := missing * (s.bytes / max(s.blocks, 1))
	for n, m := range c.members {
		if m.Drain && !m.gone() {
			left += uint64(max(c.holds[n], 0))
		}
	}
	if c.balancing.Load() {
		left += uint64(c.unbalanced)
	}
	return left
}
