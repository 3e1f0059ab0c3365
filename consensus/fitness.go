package consensus

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"missingos/consensus/transport"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// This file decides whether a replica may lead. One that is unfit still stands for election, because its log may be the
// longest, and then hands over to a fitter one. See docs/design/consensus.md#unfit-leaders.

// An unfitness ranks replicas as leaders. Leadership moves only to a lower one, so it cannot go in circles.
type unfitness uint32

const (
	fit         unfitness = iota
	diskFull              // it can serve reads, leases and deletions
	cannotServe           // it cannot write at all, its content is wrong, or it has failed to start a term
)

// These are multiples of Timing.Heartbeat.
const (
	startTimeout = 1  // for how long attempts to start a term may fail
	unfitFor     = 20 // how long a replica gets no leadership after that
)

// A startFailure is why the services of a leader have not started its term.
type startFailure struct {
	term        uint64
	first, last time.Time
	err         error
}

// StartFailed reports that an attempt of GroupConfig.Lead to start the term has failed. If attempts keep failing, the
// replica hands over its leadership, and refuses it for a minute.
func (g *Group) StartFailed(err error) {
	lead, ok := g.leading()
	if !ok || dc.KindOf(err) == dc.NotLeader {
		return
	}
	f := &startFailure{term: lead.term, first: time.Now(), last: time.Now(), err: err}
	if before := g.startFailure.Load(); before != nil && before.term == f.term {
		f.first = before.first
	}
	g.startFailure.Store(f)
}

// unfitness ranks this replica, and says why.
func (g *Group) unfitness() (unfitness, string) {
	beat := g.host.cfg.Timing.Heartbeat
	f := g.startFailure.Load()
	if f != nil && f.last.Sub(f.first) >= startTimeout*beat && time.Since(f.last) < unfitFor*beat {
		return cannotServe, "it cannot start its term: " + f.err.Error()
	}
	if why := g.Rebuilding(); why != "" {
		return cannotServe, "it is being rebuilt: " + why
	}
	if err := g.host.cfg.Space(); err != nil {
		return cannotServe, err.Error()
	}
	if _, err := g.host.cfg.Reserve(); err != nil {
		return diskFull, err.Error()
	}
	return fit, ""
}

var _ transport.Ranked = replica{}

func (r replica) Unfitness() uint32 {
	rank, _ := r.g.unfitness()
	return uint32(rank)
}

func (r replica) Fits(after, sizeBytes uint64) bool {
	entries, all := r.g.store.Newest(int64(sizeBytes))
	return all || entries == 0 || after+entries >= r.g.raft.LastIndex() // zero: the log cannot tell now
}

// slowToStart tells whether this replica was elected a while ago, and is still applying the earlier entries. One
// that only waits for a majority is not slow: its successor would wait too.
func (g *Group) slowToStart() bool {
	elected := time.Duration(g.elected.Load())
	return elected != 0 && !g.IsLeader() && g.fsm.began.Load() != 0 &&
		time.Since(g.host.began)-elected > g.cfg.LeadAfter+startTimeout*g.host.cfg.Timing.Heartbeat
}

// stepAsideIfUnfit begins to hand over a leadership that this replica should not have. It does not block.
func (g *Group) stepAsideIfUnfit() {
	leads := g.raft.State() == raft.Leader
	if leads && !g.IsLeader() { // beginTerm cannot note this, since it may be waiting for the previous term to end
		g.elected.CompareAndSwap(0, int64(time.Since(g.host.began)))
	} else {
		g.elected.Store(0)
	}
	if !leads {
		return
	}
	if rank, _ := g.unfitness(); rank == fit && !g.slowToStart() {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed || g.steppingAside.Swap(true) {
		return
	}
	g.wg.Go(func() {
		defer g.steppingAside.Store(false)
		rest := g.host.cfg.Timing.Election / 3
		if err := g.stepAside(g.ctx, changeTimeout); err != nil {
			rest = g.host.cfg.Timing.Heartbeat // a failed transfer has held up the group's writes
		}
		retry.Sleep(g.ctx, rest)
	})
}

// stepAside hands the leadership to a fitter voter, if there is one. It waits at most askFor for their answers.
func (g *Group) stepAside(ctx context.Context, askFor time.Duration) error {
	rank, why := g.unfitness()
	slow, census := g.slowToStart(), g.lane.Census()
	if g.host.cfg.Space() == nil {
		census.CanAnswer++
	}
	switch {
	case rank == fit && !slow, rank == diskFull && len(census.Healthy) == 0:
		return nil
	case census.CanAnswer < census.Majority:
		return nil // nobody could be elected, and this leader still renews leases
	case rank == fit:
		why = "it is slow to apply its log"
	}
	heir := g.findHeir(ctx, askFor, func(p *transport.ProgressReply) bool {
		other := unfitness(p.Unfitness)
		return other < rank || slow && other == rank && p.Applied > g.fsm.index()
	})
	if heir == 0 {
		return nil
	}
	g.log.Warn("handing over leadership: this replica is unfit to lead", "to", heir.String(), "why", why)
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	err := g.TransferTo(ctx, heir)
	if err != nil && ctx.Err() == nil {
		g.log.Info("cannot hand over leadership", "to", heir.String(), "err", err)
	}
	return err
}

// findHeir gives the fittest of the other voters that are about level and acceptable, or zero. Among equals it draws,
// because a node of an earlier version always claims to be fit.
func (g *Group) findHeir(
	ctx context.Context, askFor time.Duration, acceptable func(*transport.ProgressReply) bool,
) (heir dc.NodeID) {
	others := g.otherVoters()
	rand.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	ctx, cancel := context.WithTimeout(ctx, askFor)
	defer cancel()
	answers := make([]*transport.ProgressReply, len(others))
	var asking sync.WaitGroup
	for i, n := range others {
		asking.Go(func() {
			p, err := g.progress(ctx, n)
			if err != nil || g.checkLevel(n, p) != nil || !acceptable(p) {
				return
			}
			if answers[i] = p; unfitness(p.Unfitness) == fit {
				cancel() // there is no better one to wait for
			}
		})
	}
	asking.Wait()
	least := cannotServe + 1
	for i, p := range answers {
		if p != nil && unfitness(p.Unfitness) < least {
			heir, least = others[i], unfitness(p.Unfitness)
		}
	}
	return heir
}

// checkFitness refuses a successor that would hand the leadership on. A full one will do if too few are healthy.
func (g *Group) checkFitness(n dc.NodeID, p *transport.ProgressReply) error {
	own, _ := g.unfitness()
	if other := unfitness(p.Unfitness); other <= own || other == diskFull && !g.lane.Spare(n) {
		return nil
	}
	return dc.Errorf(dc.Unavailable, "transfer", n.String(),
		"its replica of %s is unfit to lead: its disk is full, it is being rebuilt, or it could not start a term",
		g.cfg.ID)
}

func (g *Group) otherVoters() []dc.NodeID {
	return slices.DeleteFunc(g.voters(), func(n dc.NodeID) bool { return n == g.host.cfg.Node })
}
