package consensus

import (
	"fmt"
	"time"
)

// watch looks after all groups of a host, until the host closes: for disks that hang, for leaders that have fallen
// silent (urgency.go), and for held states whose time is over (serve.go).
//
// A disk hangs if a write of a log does not end, or an apply gets no further. Raft's heartbeats come from goroutines of their own, so
// a leader with a hung disk would stay leader for ever and every write with it. After Timing.StallSilent the group's lane goes silent, so the others
// elect a leader; after Timing.StallFatal the process ends. Time in which the process was stopped or had no processor
// counts for the first, since another replica can do better, but not for the second, since a new process cannot.
func (h *Host) watch() {
	t := h.cfg.Timing
	tick := time.NewTicker(min(t.StallSilent/4, t.Election/6))
	defer tick.Stop()
	var groups []*Group
	for last, n := time.Now(), uint64(0); ; n++ {
		select {
		case <-tick.C:
		case <-h.closing:
			return
		}
		// A tick that comes late says that this process was stopped, and its writes with it: they get until
		// the next one.
		gap := time.Since(last)
		late := gap > min(t.StallSilent, t.Election/2)
		if last = time.Now(); late {
			h.resumed = last
			h.paused += gap
		}
		groups = h.groupsInto(groups[:0])
		h.recountKept(groups)
		since := int64(last.Sub(h.began))
		for _, g := range groups {
			// All are looked at in every fourth tick, some in each. A host of a thousand idle groups spends a tenth of its time here otherwise.
			turn := (uint64(g.cfg.ID)+n)%thoroughEvery == 0
			if !late && (turn || g.busy()) {
				g.lookForStall()
			}
			if turn || !g.steady(since) {
				g.tune()
			}
			if turn {
				g.stepAsideIfUnfit()
			}
		}
	}
}

// thoroughEvery is in how many ticks of the watch a group is looked at that does nothing, and whose leader speaks.
const thoroughEvery = 4

// busy tells whether something may stall, or has.
func (g *Group) busy() bool {
	return g.fsm.began.Load() != 0 || g.silent.Load() || g.store.Stalled() != 0
}

func (g *Group) lookForStall() {
	t := g.host.cfg.Timing
	stall := max(g.store.Stalled(), g.fsm.stalled())
	if g.hangs(stall) && g.ctx.Err() == nil {
		if !g.fatalStall.Swap(true) {
			g.fatal(fmt.Errorf("a write has been under way for %v: the disk hangs", stall.Round(time.Second)))
		}
		return
	}
	if now := stall > g.backoff.scale(t.StallSilent); g.silent.Swap(now) != now {
		g.lane.Silence(now)
		if now {
			g.log.Warn("a write is stalled, by the disk or for lack of processor time: this replica stops leading",
				"took", stall)
		} else {
			g.log.Info("the stalled write has ended")
		}
	}
}

// A sighting is what the watch noted when it first saw that a write had stalled.
type sighting struct {
	at     time.Time // zero if no write is stalled
	paused time.Duration
	use    processorUse
}

// hangs tells whether the write that has been under way for stall has had Timing.StallFatal to get on. What went on
// before it was first seen is unknown, so that counts as Timing.StallSilent.
func (g *Group) hangs(stall time.Duration) bool {
	h, t, first := g.host, g.host.cfg.Timing, &g.stallSeen
	switch {
	case stall <= min(t.StallSilent, t.StallFatal):
		*first = sighting{}
		return false
	case first.at.IsZero() || stall < time.Since(first.at): // the latter is another write
		use, _ := readProcessorUse() // without it, only pauses excuse a stall
		*first = sighting{time.Now(), h.paused, use}
		return false
	case stall <= t.StallFatal:
		return false
	}
	use, _ := readProcessorUse()
	return t.StallSilent+withProcessor(time.Since(first.at), h.paused-first.paused, use.since(first.use)) > t.StallFatal
}
