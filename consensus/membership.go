package consensus

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"missingos/consensus/transport"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// changeTimeout bounds one membership change.
const changeTimeout = 10 * time.Second

// Member is a server of the group's configuration.
type Member struct {
	Node  dc.NodeID
	Voter bool
}

// Status is what one replica knows of its group.
type Status struct {
	Group       dc.GroupID
	Leader      dc.NodeID // zero if unknown
	Leading     bool      // this replica leads and is ready
	Term        dc.Term
	Commit      dc.Index
	Applied     dc.Index // by the state machine, not counting no-ops
	LastIndex   dc.Index
	Members     []Member
	Leaving     []Member  // who was a member by the last applied configuration, and is not by the latest
	ConfIndex   uint64    // index of the last applied configuration, for the change operations
	Held        int       // states that this replica keeps for others to pull
	PullingFrom dc.NodeID // who sends this replica a snapshot; zero if nobody does
	LastSpoken  time.Time // when a follower last heard of its leader
}

// Status describes the replica; it does not block.
func (g *Group) Status() Status {
	leader, term := g.Leader()
	_, leading := g.leading()
	s := Status{
		Group: g.cfg.ID, Leader: leader, Leading: leading, Term: term, Commit: dc.Index(g.raft.CommitIndex()),
		Applied: dc.Index(g.fsm.index()), LastIndex: dc.Index(g.raft.LastIndex()), LastSpoken: g.lastHeard(),
		PullingFrom: dc.NodeID(g.pulling.Load()), Held: g.holds.count(),
	}
	applied := g.fsm.conf.Load() // first: if the members are later ones, a change that goes by them is refused
	s.ConfIndex, s.Members = applied.index, membersOf(g.raft.GetConfiguration().Configuration())
	for _, m := range membersOf(applied.Configuration) {
		if !slices.ContainsFunc(s.Members, func(stays Member) bool { return stays.Node == m.Node }) {
			s.Leaving = append(s.Leaving, m)
		}
	}
	return s
}

func membersOf(c raft.Configuration) (all []Member) {
	for _, s := range c.Servers {
		all = append(all, Member{Node: nodeOf(s.ID), Voter: s.Suffrage == raft.Voter})
	}
	return all
}

// members gives the nodes of the configuration and whether they vote.
func (g *Group) members() map[dc.NodeID]bool {
	m := map[dc.NodeID]bool{}
	for _, s := range g.raft.GetConfiguration().Configuration().Servers {
		m[nodeOf(s.ID)] = s.Suffrage == raft.Voter
	}
	return m
}

func (g *Group) voters() []dc.NodeID {
	var v []dc.NodeID
	for _, s := range g.raft.GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter {
			v = append(v, nodeOf(s.ID))
		}
	}
	return v
}

func (g *Group) voterIDs() (ids []raft.ServerID) {
	for _, s := range g.servers() {
		if s.Suffrage == raft.Voter {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// progress asks how far node n's replica is. It fails if the configuration still has n's former replica.
func (g *Group) progress(ctx context.Context, n dc.NodeID) (*transport.ProgressReply, error) {
	p, err := g.host.transport.Progress(ctx, n, g.cfg.ID)
	if err != nil {
		return nil, err
	}
	return p, g.checkID(n, transport.ServerID(n, transport.Incarnation(p.Incarnation)))
}

// Lag is how many entries node's replica has applied less than this leader's commit index, and the last entry that it has, applied or not.
func (g *Group) Lag(ctx context.Context, n dc.NodeID) (lag, received uint64, err error) {
	p, err := g.progress(ctx, n)
	if err != nil {
		return 0, 0, dc.Wrap(err, "progress", n.String())
	}
	return max(g.raft.CommitIndex(), p.Applied) - p.Applied, p.LastIndex, nil
}

// AddNonVoter lets node receive the log without voting. confIndex is Status.ConfIndex at the time of the decision: the change is refused
// if another one came in between. A node that does not answer is added under its bare node id, which the leader
// replaces when it learns the incarnation.
func (g *Group) AddNonVoter(ctx context.Context, n dc.NodeID, confIndex uint64) error {
	id, member := g.idOf(n)
	if !member {
		if actual, err := g.host.transport.Identify(ctx, n, g.cfg.ID); err == nil {
			id = actual
		}
	}
	return g.change(ctx, g.raft.AddNonvoter(id, serverAddress(n), confIndex, changeTimeout))
}

// Promote makes a non-voter that has caught up a voter. Its replica must answer: a voter under an id that no
// replica has could leave the group without a majority for good.
func (g *Group) Promote(ctx context.Context, n dc.NodeID, confIndex uint64) error {
	if g.raft.State() != raft.Leader {
		return g.proposalError(raft.ErrNotLeader)
	}
	id, err := g.self(), error(nil)
	if n != g.host.cfg.Node {
		id, err = g.host.transport.Identify(ctx, n, g.cfg.ID)
	}
	if err == nil {
		err = g.checkID(n, id)
	}
	if err != nil {
		return dc.Wrap(err, "promote", n.String())
	}
	return g.change(ctx, g.raft.AddVoter(id, serverAddress(n), confIndex, changeTimeout))
}

// Remove takes node out of the group; it does not hear of that. A leader cannot remove itself (docs/design/consensus.md#membership-changes).
func (g *Group) Remove(ctx context.Context, n dc.NodeID, confIndex uint64) error {
	if n == g.host.cfg.Node {
		return dc.Errorf(dc.Invalid, "change members", g.cfg.ID.String(),
			"a leader cannot remove itself: hand over leadership first")
	}
	id, _ := g.idOf(n)
	return g.change(ctx, g.raft.RemoveServer(id, confIndex, changeTimeout))
}

func (g *Group) change(ctx context.Context, f raft.IndexFuture) error {
	done := make(chan error, 1)
	go func() { done <- g.answer(f) }()
	select {
	case err := <-done:
		if err != nil {
			return g.proposalError(err)
		}
		return nil
	case <-ctx.Done():
		return dc.Errorf(dc.KindOf(ctx.Err()), "change members", g.cfg.ID.String(), "not committed in time; the outcome is unknown")
	}
}

// Transfer hands leadership to the voter that is furthest, or to the fittest if some are full.
func (g *Group) Transfer(ctx context.Context) error {
	if g.lane.AnyFull() {
		if heir := g.findHeir(ctx, changeTimeout, func(*transport.ProgressReply) bool { return true }); heir != 0 {
			return g.TransferTo(ctx, heir)
		}
	}
	return g.transfer(ctx, g.raft.LeadershipTransfer)
}

// transfer runs a transfer of leadership, and notes it for HandedOver. That takes the term in which this replica began
// to lead: Raft's may be a later one already, whose leader is another.
func (g *Group) transfer(ctx context.Context, begin func() raft.Future) error {
	lead, _ := g.leading()
	first := g.handedOver.CompareAndSwap(0, lead.term) // before the term can end
	err := g.change(ctx, transferFuture{begin()})
	if err != nil && first {
		g.handedOver.CompareAndSwap(lead.term, 0)
	}
	return err
}

// transferLag is how many entries a node may be behind and still be handed the leadership: a group takes no writes until its heir has caught up.
const transferLag = 256

// TransferTo hands leadership to node. A node that does not answer, has not heard of this leader or is far behind is refused at once,
// since raft would stop writes for an election timeout to try it. So is one that is unfit to lead.
func (g *Group) TransferTo(ctx context.Context, n dc.NodeID) error {
	p, err := g.progress(ctx, n)
	if err != nil {
		return dc.Wrap(err, "transfer", n.String())
	}
	if err := cmp.Or(g.checkLevel(n, p), g.checkFitness(n, p)); err != nil {
		return err
	}
	id := transport.ServerID(n, transport.Incarnation(p.Incarnation))
	return g.transfer(ctx, func() raft.Future { return g.raft.LeadershipTransferToServer(id, serverAddress(n)) })
}

// checkLevel refuses a successor that has not heard of this leader, or is far behind.
func (g *Group) checkLevel(n dc.NodeID, p *transport.ProgressReply) error {
	last := g.raft.LastIndex()
	if p.Term != g.raft.CurrentTerm() || p.LastIndex+transferLag < last {
		return dc.Errorf(dc.Unavailable, "transfer", n.String(), "its replica of %s is at entry %d of term %d, this leader's at %d of term %d",
			g.cfg.ID, p.LastIndex, p.Term, last, g.raft.CurrentTerm())
	}
	return nil
}

const (
	// appliedSlack is how many entries a follower of an idle group may not know to be committed.
	appliedSlack = 2 * maxInFlight
	appliedPoll  = 20 * time.Millisecond
	appliedWait  = 2 * time.Second
)

// AwaitApplied gives node n a moment to apply what is committed now. Writes go on meanwhile, whereas they would wait
// for that after a transfer to n. A replica that has just started receives the log much faster than it applies it.
func (g *Group) AwaitApplied(ctx context.Context, n dc.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, appliedWait)
	defer cancel()
	for target := g.raft.CommitIndex(); ctx.Err() == nil; retry.Sleep(ctx, appliedPoll) {
		if p, err := g.progress(ctx, n); err != nil || p.Applied+appliedSlack >= target {
			return
		}
	}
}

// HandedOver is the term of this replica's latest leadership if it is handing that over or has, and otherwise zero.
func (g *Group) HandedOver() dc.Term { return dc.Term(g.handedOver.Load()) }

// transferFuture lets change wait for a future without an index.
type transferFuture struct{ raft.Future }

func (transferFuture) Index() uint64 { return 0 }

// Snapshot makes the state durable and lets the log be truncated, now; for tests and operators. Nothing new is not an error.
func (g *Group) Snapshot() error {
	err := g.raft.Snapshot().Error()
	if err == raft.ErrNothingNewToSnapshot { //nolint:errorlint // raft returns it bare
		return nil
	}
	return err
}
