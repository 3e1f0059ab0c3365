package consensus

import (
	"sync"
	"sync/atomic"

	"missingos/consensus/transport"
	"missingos/srv/dc"
)

// A member that the log no longer reaches needs the whole state, which can take hours. So every replica, since any may
// lead next, keeps the entries that another member lacks, within limits that follow the size of the state. See
// docs/design/consensus.md#log-retention.
const (
	maxKeptEntries = 1 << 25 // each takes 16 bytes of memory
	// A member that has missed awayLooks looks in a row gets the size of the state divided by awayDivisor.
	awayLooks   = 2
	awayDivisor = 4
	// During a transfer, the log may always have this many times Timing.TrailingBytes.
	heldBytesFactor = 16
	// During a transfer, a checkpoint follows this many times Timing.SnapshotEntries.
	heldCheckpointFactor = 8
)

// retention is what a replica knows of the other members' need for its log.
type retention struct {
	stateBytes    atomic.Int64 // when it was last measured
	keeping       atomic.Bool  // the last cut has left entries for a member
	checkpointing atomic.Bool

	// Raft's snapshot goroutine only.
	absences map[dc.NodeID]absence

	// The host's watch only.
	overflowed   bool   // the log is too long to wait for a transfer
	checkpointed uint64 // the last index at the last checkpoint of this transfer; 0 if nothing is held
}

// An absence describes a member that does not answer.
type absence struct {
	looks   int
	givenUp bool // the log has been cut without regard to it
}

// retainingLog is the log as Raft sees it.
type retainingLog struct {
	*aheadLog
	g *Group
}

// DeleteRange cuts less than Raft asks for after a snapshot. Raft's other deletions all include the last entry.
func (l retainingLog) DeleteRange(first, last uint64) error {
	if end, err := l.LastIndex(); err == nil && last < end && last <= l.g.snaps.latest.Load() {
		needed := l.g.oldestNeeded(first, end)
		l.g.retention.keeping.Store(needed <= last)
		if needed <= first {
			return nil
		}
		last = min(last, needed-1)
	}
	return l.aheadLog.DeleteRange(first, last)
}

// oldestNeeded returns the first entry to keep for other members, of a log from first to last. It asks them.
func (g *Group) oldestNeeded(first, last uint64) uint64 {
	stateBytes, needed := g.measure(), last
	if stateBytes < g.host.cfg.Timing.TrailingBytes || g.host.cfg.shortOfSpace() { // a small state is sent in seconds
		return needed
	}
	absences := map[dc.NodeID]absence{}
	for n, p := range g.askMembers() {
		switch {
		case p == nil:
			a, limit := g.retention.absences[n], stateBytes
			if a.looks++; a.looks >= awayLooks {
				limit /= awayDivisor
			}
			if a.givenUp = a.givenUp || g.logExceeds(last-first, limit); !a.givenUp {
				needed = first
			}
			absences[n] = a
		case p.LastIndex >= first:
			// What it has not applied may be a deposed leader's.
			if from := max(first, min(p.Applied, p.LastIndex, last)); !g.logExceeds(last-from, stateBytes) {
				needed = min(needed, from)
			}
		}
	}
	g.retention.absences = absences
	return needed
}

// measure returns the size of the state, or zero if that is not known. It may block.
func (g *Group) measure() (stateBytes int64) {
	if m, ok := g.cfg.Machine.(Measured); ok {
		stateBytes = m.SizeBytes()
	}
	g.retention.stateBytes.Store(stateBytes)
	return stateBytes
}

// askMembers returns the progress of the other members, with nil for those that do not answer.
func (g *Group) askMembers() map[dc.NodeID]*transport.ProgressReply {
	if g.awaitStart(g.ctx) != nil {
		return nil
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	answers := map[dc.NodeID]*transport.ProgressReply{}
	for n := range g.members() {
		if n == g.host.cfg.Node {
			continue
		}
		wg.Go(func() {
			p, _ := g.host.transport.Progress(g.ctx, n, g.cfg.ID)
			mu.Lock()
			defer mu.Unlock()
			answers[n] = p
		})
	}
	wg.Wait()
	return answers
}

// logExceeds tells whether the newest entries are too many to keep. If the log is busy, the next look decides.
func (g *Group) logExceeds(entries uint64, limitBytes int64) bool {
	within, all := g.store.Newest(max(limitBytes, g.host.cfg.Timing.TrailingBytes))
	return entries > maxKeptEntries || !all && within > 0 && within < entries
}

// awaitsTransfer tells whether snapshots are put off for a replica that pulls. Raft offers only its latest snapshot, so
// one that is later than the state being pulled would make that transfer useless. Called by the host's watch only.
func (g *Group) awaitsTransfer(pulled bool) bool {
	r, cfg := &g.retention, &g.host.cfg
	if !pulled || cfg.space().Full {
		r.overflowed, r.checkpointed = false, 0
		return false
	}
	last, limit := g.raft.LastIndex(), heldBytesFactor*cfg.Timing.TrailingBytes
	if !cfg.NearlyFull() {
		limit = max(limit, r.stateBytes.Load())
	}
	snapshot := g.snaps.latest.Load()
	overflowed := g.logExceeds(last-min(last, snapshot), limit)
	if overflowed && !r.overflowed {
		g.log.Warn("the log has outgrown a transfer of the state, which will have to be repeated: "+
			"raise --snapshot-rate, or free disk space", "limit", limit)
	}
	r.overflowed = overflowed
	if last >= max(r.checkpointed, snapshot)+heldCheckpointFactor*cfg.Timing.SnapshotEntries {
		r.checkpointed = last
		g.checkpointSoon()
	}
	return !overflowed
}

// checkpointSoon bounds what is applied again after a power cut, as a snapshot would.
func (g *Group) checkpointSoon() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed || g.Rebuilding() != "" || g.retention.checkpointing.Swap(true) {
		return
	}
	g.wg.Go(func() {
		defer g.retention.checkpointing.Store(false)
		if err := g.cfg.Machine.Checkpoint(); err != nil {
			g.log.Warn("cannot take a checkpoint", "err", err)
		}
	})
}

func (c *HostConfig) shortOfSpace() bool { return c.NearlyFull() || c.space().Full }
