package consensus

import (
	"math"
	"time"

	"github.com/hashicorp/raft"

	"missingos/srv/dc"
)

// Raft ties two things together: a leader sends heartbeats ten times as often as its followers' patience lasts. Quick failover so costs every idle
// group a heartbeat each 100 ms. Here they are apart: groups run with the long timeout Timing.Heartbeat, and the host's watch looks for
// followers that suspect their leader. Those get the short timeout, at which Raft stands for election at once, and
// keep it until they have a leader that speaks.

// A tuning is what Raft's settings depend on.
type tuning struct {
	urgent    bool // there is no leader that speaks
	crashed   bool // the leader's process has ended
	leading   bool
	doublings int    // see backoff.go
	joining   bool   // Raft must not stand, see joining.go
	held      bool   // a state is held for a replica that pulls it: the log should reach back to it
	cutTo     uint64 // the entries that are to stay of a log that has too many bytes; 0 if it has not
}

// suspects tells whether this follower should replace its leader, and whether that has crashed.
//
// A leader may have stopped only just before its next heartbeat was due. Its silence counts from then, so that no pause
// shorter than Timing.Election deposes it. If its node refuses calls, it is not paused, and the silence counts in full.
func (g *Group) suspects(leader dc.NodeID, now time.Time) (silent, crashed bool) {
	t := g.host.cfg.Timing
	last, due := g.lastHeard(), g.host.began.Add(time.Duration(g.heard.Load())+t.pulse())
	if due.Before(last) { // the heartbeats of this leader have not begun, or lag behind its entries
		due = last.Add(t.pulse())
	}
	if now.Sub(due) <= t.gather() {
		return false, false
	}
	if g.lane.Refuses(leader, due) {
		silent = now.Sub(last) > t.Election
		return silent, silent
	}
	// After a pause of this process, the heartbeats may only be unread.
	return now.Sub(due) > g.backoff.scale(t.Election) && now.Sub(g.host.resumed) > t.pulse(), false
}

// tune chooses Raft's settings, and lets held states go whose time is over. It is called by the host's watch only.
func (g *Group) tune() {
	t, at := g.host.cfg.Timing, time.Now()
	if g.holds.count() > 0 && g.host.cfg.space().Full {
		g.holds.dropUnused()
	}
	now := tuning{leading: g.raft.State() == raft.Leader, held: g.awaitsTransfer(g.holds.sweep(at))}
	if leader, _ := g.Leader(); !now.leading && leader != 0 {
		now.urgent, now.crashed = g.suspects(leader, at)
	} else {
		now.urgent = !now.leading
	}
	if now.urgent {
		g.backoff.leaderless(at, t.Election, now.crashed, g.lane.Electing)
	} else {
		g.backoff.led(at, t.Election)
	}
	now.doublings = g.backoff.doublings
	if now.joining = g.couldWinAlone(); now.joining {
		now.urgent = false
	}
	if !now.held {
		now.cutTo = g.weigh()
		g.reviewLogSoon(at)
	}
	g.chargeLog(now.held || g.retention.keeping.Load())
	if now == g.tuned {
		return
	}
	c := g.raft.ReloadableConfig()
	c.HeartbeatTimeout, c.ElectionTimeout = now.timeouts(t)
	c.SnapshotThreshold, c.TrailingLogs = t.SnapshotEntries, t.TrailingEntries
	if now.cutTo > 0 {
		c.SnapshotThreshold, c.TrailingLogs = 1, min(now.cutTo, t.TrailingEntries)
	}
	if now.held {
		c.SnapshotThreshold = math.MaxUint64
	}
	if err := reload(g.raft, c, g.backoff.scale(t.Lease)); err != nil {
		g.log.Error("cannot change the Raft timeouts", "err", err)
		return
	}
	if now.doublings != g.tuned.doublings {
		g.log.Debug("changing the election timeout", "timeout", g.backoff.scale(t.Election))
		g.lane.SetBackoff(now.doublings)
	}
	g.tuned = now
	if now.cutTo > 0 {
		g.cutLogIfFull()
	}
	g.patient.Store(!now.urgent)
}

// timeouts gives Raft's two timeouts. It wants the second no shorter than the first.
func (s tuning) timeouts(t Timing) (heartbeat, election time.Duration) {
	switch {
	case s.joining:
		return never, never
	case s.leading: // its heartbeats must not back off, because a follower may not have
		return t.Heartbeat, t.Heartbeat << s.doublings
	case s.crashed:
		return t.Election, t.Election << s.doublings
	case s.urgent:
		return t.Election << s.doublings, t.Election << s.doublings
	}
	return t.Heartbeat << s.doublings, t.Heartbeat << s.doublings
}

// weigh gives a tuning's cutTo. Raft counts entries only, and would keep 16 GiB of those of a MiB, whatever was deleted from the state.
func (g *Group) weigh() uint64 {
	last, bytes := g.raft.LastIndex(), g.host.cfg.Timing.TrailingBytes
	if space := g.host.cfg.space(); space.Full && !space.Exhausted() {
		bytes = min(bytes, fullTrailingBytes)
	} else if g.retention.keeping.Load() && g.tuned.cutTo > 0 {
		return g.tuned.cutTo // it is long on purpose, and writes wait while it is weighed
	} else if last == g.light {
		return 0
	}
	within, all := g.store.Newest(2 * bytes)
	if all {
		g.light = last
		return 0
	}
	if entries, _ := g.store.Newest(bytes); within > 0 && entries > 0 {
		return entries
	}
	return g.tuned.cutTo
}

// steady tells cheaply that tune would leave everything as it is, but for held states.
func (g *Group) steady(sinceBegin int64) bool {
	t, leading := g.host.cfg.Timing, g.raft.State() == raft.Leader
	if g.tuned.urgent || g.tuned.joining || g.tuned.leading != leading {
		return false
	}
	return leading || sinceBegin-g.heard.Load() <= int64(t.pulse()+t.gather())
}

// lastHeard is when this follower last heard of its leader.
func (g *Group) lastHeard() time.Time {
	raft, other := g.raft.LastContact(), g.host.began.Add(time.Duration(g.heard.Load()))
	if other.After(raft) {
		return other
	}
	return raft
}
