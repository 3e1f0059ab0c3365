package consensus

import (
	"sync"
	"sync/atomic"
	"time"

	"missingos/consensus/transport"
	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
)

// A member that the log no longer reaches needs the whole state, which can take hours. So every replica, since any may
// lead next, keeps the entries that another member lacks, within limits that follow the size of the state. See
// docs/design/consensus.md#log-retention.
const (
	// A kept log is reviewed after this many times Timing.SnapshotEvery.
	reviewFactor = 2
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
	reviewing     atomic.Bool

	measured, charged logSize // see budget.go

	mu       sync.Mutex // guards absences
	absences map[dc.NodeID]absence

	// The host's watch only.
	reviewAt     time.Time
	reviewed     bool // since the start
	pulledSince  time.Time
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
	answers := g.askMembers()
	g.retention.mu.Lock()
	defer g.retention.mu.Unlock()
	absences := map[dc.NodeID]absence{}
	for n, p := range answers {
		switch {
		case p == nil:
			a, divisor := g.retention.absences[n], int64(1)
			if a.looks++; a.looks >= awayLooks {
				divisor = awayDivisor
			}
			if a.givenUp = a.givenUp || g.logExceeds(last-first, stateBytes/divisor, divisor); !a.givenUp {
				needed = first
			}
			absences[n] = a
		case p.LastIndex >= first:
			// What it has not applied may be a deposed leader's.
			if from := max(first, min(p.Applied, p.LastIndex, last)); !g.logExceeds(last-from, stateBytes, 1) {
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

// reviewLogSoon repeats a cut that has left entries, since Raft cuts only after new writes. It also does so once after
// the start, for what the last process has kept. Called by the host's watch only.
func (g *Group) reviewLogSoon(now time.Time) {
	r, next := &g.retention, now.Add(reviewFactor*g.host.cfg.Timing.SnapshotEvery)
	if r.reviewAt.IsZero() || r.reviewed && !r.keeping.Load() {
		r.reviewAt = next
	}
	if now.Before(r.reviewAt) || g.host.cfg.space().Exhausted() {
		return
	}
	r.reviewAt, r.reviewed = next, true
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed || r.reviewing.Swap(true) {
		return
	}
	g.wg.Go(func() {
		defer r.reviewing.Store(false)
		err := g.reviewLog()
		g.reportWork("cut the Raft log", err)
		if err != nil && g.ctx.Err() == nil {
			g.log.Warn("cannot cut the log", "err", err)
		}
	})
}

// reviewLog cuts the log as Raft does after a snapshot.
func (g *Group) reviewLog() error {
	if !g.retention.keeping.Load() && g.measure() < g.host.cfg.Timing.TrailingBytes {
		return nil
	}
	first, err := g.store.FirstIndex()
	if err != nil {
		return err
	}
	end, err := g.store.LastIndex()
	if err != nil {
		return err
	}
	last := min(g.snaps.latest.Load(), end-min(end, g.raft.ReloadableConfig().TrailingLogs))
	if first == 0 || first > last {
		g.retention.keeping.Store(false)
		return nil
	}
	return retainingLog{g.store, g}.DeleteRange(first, last)
}

// awaitsTransfer tells whether snapshots are put off for a replica that pulls. Raft offers only its latest snapshot, so
// one that is later than the state being pulled would make that transfer useless. Called by the host's watch only.
func (g *Group) awaitsTransfer(pulled bool) bool {
	r, cfg := &g.retention, &g.host.cfg
	if !pulled || cfg.space().Full {
		r.overflowed, r.checkpointed, r.pulledSince = false, 0, time.Time{}
		return false
	}
	if r.pulledSince.IsZero() {
		r.pulledSince = time.Now()
	}
	last, limit := g.raft.LastIndex(), heldBytesFactor*cfg.Timing.TrailingBytes
	if !cfg.NearlyFull() {
		limit = max(limit, r.stateBytes.Load())
	}
	snapshot := g.snaps.latest.Load()
	// With space on the disk, a short transfer succeeds at any rate of writes.
	limited := cfg.NearlyFull() || time.Since(r.pulledSince) > cfg.Timing.HoldLife
	overflowed := limited && g.logExceeds(last-min(last, snapshot), limit, 1)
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
		err := g.cfg.Machine.Checkpoint()
		g.reportWork("take a checkpoint", err)
		if err != nil {
			g.log.Warn("cannot take a checkpoint", "err", err)
		}
	})
}

// reportWork records the outcome of background work.
func (g *Group) reportWork(what string, err error) {
	unattended.Replicas.ReportOn(g.ctx, g.log, unattended.Subject{Group: g.cfg.ID}, what, err)
}

func (c *HostConfig) shortOfSpace() bool { return c.NearlyFull() || c.space().Full }

// LogEntries returns how many entries the replica's log keeps, or 0 if the log is closed.
func (g *Group) LogEntries() uint64 {
	first, err := g.store.FirstIndex()
	last := g.raft.LastIndex()
	if err != nil || first == 0 || first > last {
		return 0
	}
	return last - first + 1
}
