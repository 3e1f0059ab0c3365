package consensus

import (
	"missingos/consensus/transport"
	"missingos/srv/dc"
)

const (
	// pullMarginBytes stay usable on a full disk that pulls a snapshot, so that its replicas can still vote.
	pullMarginBytes = 4 * dc.MiB
	// fullTrailingBytes replaces Timing.TrailingBytes on a full disk.
	fullTrailingBytes = 8 * dc.MiB
)

// space describes this node's disk to the transport.
func (c *HostConfig) space() transport.Space {
	if c.Space() != nil {
		return transport.Space{Full: true}
	}
	if usable, err := c.Reserve(); err != nil {
		return transport.Space{Full: true, UsableBytes: max(usable, 1)}
	}
	return transport.Space{}
}

// MayGrow tells a leader whether to propose a command that makes the state grow. It returns dc.NoSpace if too few
// voters have space, and dc.NotLeader, so that the caller tries again, while that is not known yet or this replica is
// about to hand over.
func (g *Group) MayGrow() error {
	_, own := g.host.cfg.Reserve()
	if own == nil && !g.lane.AnyFull() || !g.IsLeader() {
		return nil
	}
	c := g.lane.Census()
	healthy := len(c.Healthy)
	switch {
	case own != nil:
		return g.refuseOrStepAside(c, own)
	case healthy+1 >= c.Majority || len(c.Full) == 0:
		return nil
	case healthy+1+c.Late >= c.Majority:
		return g.notLeader("propose")
	}
	return g.tooFewHaveSpace(c)
}

// mayPropose refuses any command that this replica or a majority could not store.
func (g *Group) mayPropose() error {
	if err := g.host.cfg.Space(); err != nil {
		c := g.lane.Census()
		if c.CanAnswer < c.Majority {
			return err
		}
		g.stepAsideIfUnfit()
		return g.notLeader("propose")
	}
	if !g.lane.AnyFull() {
		return nil
	}
	c := g.lane.Census()
	if c.Unusable > 0 && 1+len(c.Healthy)+c.Late+len(c.Full)-c.Unusable < c.Majority {
		return g.tooFewHaveSpace(c)
	}
	return nil
}

// refuseOrStepAside answers a write on a full leader.
func (g *Group) refuseOrStepAside(c transport.Census, full error) error {
	if len(c.Healthy)+c.Late < c.Majority {
		return full
	}
	g.stepAsideIfUnfit()
	return g.notLeader("propose")
}

func (g *Group) tooFewHaveSpace(c transport.Census) error {
	return dc.Errorf(dc.NoSpace, "write", g.cfg.ID.String(),
		"too few of the group's nodes have space, since the disk of %s has reached its reserve: "+
			"delete something, or add a node", nodesText(c.Full))
}

// cutLogIfFull takes a snapshot in the background. Raft would look at the log only within a minute.
func (g *Group) cutLogIfFull() {
	if space := g.host.cfg.space(); !space.Full || space.Exhausted() {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed || g.cutting.Swap(true) {
		return
	}
	g.wg.Go(func() {
		defer g.cutting.Store(false)
		if g.host.cfg.MakeRoom() == nil {
			_ = g.answer(g.raft.Snapshot()) // Raft's own look tries again
		}
	})
}

// mayPull stops the rows of a snapshot at the reserve, or near its end if the group needs this replica.
func (g *Group) mayPull() error {
	if err := g.host.cfg.Space(); err != nil {
		return err
	}
	if usable, err := g.host.cfg.Reserve(); err != nil && (!g.lane.Needed() || usable < pullMarginBytes) {
		return err
	}
	return g.host.cfg.MakeRoom()
}
