package replication

import (
	"cmp"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// Status describes the blocks and the work on them. With recount it has them counted again, unless that was done lately.
func (c *Manager) Status(recount bool) *dcpb.DataCareReply {
	if recount {
		c.refresh()
	}
	return c.tell()
}

// Member returns what is known of a node, which is the zero value until the members have been listed.
func (c *Manager) Member(n dc.NodeID) Member { return c.view.Load().members[n] }

// refresh has the blocks counted again for somebody who looks, unless that was done lately, as measured by what it takes.
func (c *Manager) refresh() {
	c.mu.Lock()
	old := !c.status.counted.IsZero() && time.Since(c.status.counted) > max(countFresh, 100*c.status.countTook)
	quick := !c.status.counted.IsZero() && c.status.countTook < countQuick
	wanted := !c.scanning && (old || quick && c.status.changes != c.changes.Load())
	c.mu.Unlock()
	if wanted {
		c.Recheck()
	}
}

// tell describes the care.
func (c *Manager) tell() *dcpb.DataCareReply {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := &c.status
	out := &dcpb.DataCareReply{
		Blocks: s.blocks, Bytes: s.bytes, Lost: s.lost, Short: s.short, Rate: s.rate(),
		Done: s.done, DoneBytes: s.doneBytes, Failed: s.failed, Doing: c.doingLocked(), LastError: s.lastErr,
		Wanted: uint64(s.wanted), RateLimit: c.wholeRate(0),
	}
	for _, q := range c.queue {
		out.Queued, out.QueuedBytes = out.Queued+uint64(q.blocks), out.QueuedBytes+uint64(q.bytes)
		out.Moving += uint64(q.running)
	}
	out.Codes = c.codesLocked()
	out.LeftBytes = max(c.leftLocked()+leftToCode(out.Codes), out.QueuedBytes)
	if stalled := time.Since(s.advancedAt); stalled > retryMost {
		out.StalledMs = stalled.Milliseconds()
	}
	if !s.counted.IsZero() {
		out.CountedMs = s.counted.UnixMilli()
		out.Outdated = s.changes != c.changes.Load() || c.scanning || !time.Now().Before(c.dueAt)
	}
	out.Copies = s.byCopies(c.view.Load().staying)
	for _, id := range s.lostBlocks {
		out.LostBlocks = append(out.LostBlocks, id.String())
	}
	for id, m := range c.members {
		if m.Removed {
			continue
		}
		st := &dcpb.DataStore{Node: uint64(id), Name: m.Name, State: m.state()}
		if sp := c.nodes[id]; sp != nil && sp.known {
			st.Known, st.Used, st.Free, st.Blocks = true, sp.Used, sp.Free, sp.Blocks
		}
		out.Stores, out.RateLimit = append(out.Stores, st), max(out.RateLimit, c.wholeRate(id))
	}
	slices.SortFunc(out.Stores, func(a, b *dcpb.DataStore) int { return cmp.Compare(a.Node, b.Node) })
	return out
}

func (m Member) state() string {
	switch {
	case m.Dead:
		return "dead"
	case !m.Up:
		return "down"
	case m.Drain:
		return "draining"
	}
	return "up"
}
