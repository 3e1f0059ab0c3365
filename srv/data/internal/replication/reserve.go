package replication

import (
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// planInReserve plans for a block that has found no room, if it may use a reserve (docs/design/space.md). Other work
// waits, or the space that users free would only refill the reserve. c.mu must be held.
func (c *Manager) planInReserve(h held) (t task, ok bool) {
	keep, code := keep(c.members, h), h.wantedCode()
	switch {
	case !readable(h.up):
	case file.Spare(keep) == 0 && stripeOf(h, keep).lacking(h, keep) > 0:
		h.reserve = file.RepairReserve
		t, ok = c.plan(h)
	case code != 0 && !file.Coded(h.Nodes) && len(keep)*code.Data() > code.Pieces():
		h.reserve = file.ShrinkReserve
		t, ok = c.planCoded(newTask(h, classCode, len(keep)), h, keep)
	}
	return t, ok
}

// targetsOf gives the nodes that may have room for a block. c.mu must be held.
func (c *Manager) targetsOf(h held) *targetList {
	if h.reserve == file.NoReserve {
		return c.targets
	}
	if c.targets.withReserve == nil {
		c.targets.withReserve = newTargetList(c.members, c.hasReserveLocked)
	}
	return c.targets.withReserve
}

func (c *Manager) hasReserveLocked(n dc.NodeID) bool {
	return c.usableLocked(n) || c.nodes[n].firstWithRoom() != 0
}

// firstWithRoom is the first reserve that has room for any block, or 0.
func (s *nodeState) firstWithRoom() file.Reserve {
	for _, r := range []file.Reserve{file.RepairReserve, file.ShrinkReserve} {
		if s.freeWith(r) > dc.MaxBlockBytes {
			return r
		}
	}
	return 0
}

// freeWith is the room for blocks that may use a reserve. It is 0 if the node has none, as before 0.15.
func (s *nodeState) freeWith(r file.Reserve) int64 {
	switch {
	case s == nil || !s.known:
	case r == file.RepairReserve && s.ForRepair > 0:
		return s.Free + s.ForRepair
	case r == file.ShrinkReserve && s.ForShrink > 0:
		return s.Free + s.ForShrink
	}
	return 0
}
