package node

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

const (
	defaultCompareEvery = time.Hour
	compareRetries      = 12               // of an unfinished comparison, in a period
	compareDoublings    = 4                // of the time between those
	compareLook         = 64               // looks for groups that are due, in a period
	compareAgain        = 10 * time.Second // after replicas were found to differ: are they right now?
	compareHops         = 4                // leaders asked for one comparison

	comparePause = 200 * time.Millisecond // before the leader is looked for again
)

// compare has the groups that this node leads compare their replicas' content, as long as there is something new
// to compare.
func (n *Node) compare(ctx context.Context) {
	period := n.cfg.CompareEvery
	switch {
	case period < 0:
		return
	case period == 0:
		period = defaultCompareEvery
	}
	up := func(id dc.NodeID) bool { return !n.directory.isDown(id) }
	everyBySize(ctx, min(max(period/compareLook, time.Millisecond), compareAgain), func(large bool) {
		for _, m := range n.replicas.all() {
			const what = "compare the replicas"
			if !m.group.IsLeader() {
				n.reportReplica(ctx, m.id, what, nil)
			}
			if !m.comparisonDue(period, up) || m.shard.Stats().Large() != large {
				continue
			}
			_, err := m.group.Compare(ctx)
			if errors.Is(err, dc.Busy) {
				continue
			}
			n.reportReplica(ctx, m.id, what, err)
			if err != nil && ctx.Err() == nil {
				n.log.Info("cannot compare the replicas", "group", m.id.String(), "err", err)
			}
		}
	})
}

// everyBySize runs one loop for the large replicas and one for the others, which would otherwise wait for hours.
func everyBySize(ctx context.Context, period time.Duration, fn func(large bool)) {
	var wg sync.WaitGroup
	wg.Go(func() { every(ctx, period, func() { fn(true) }) })
	every(ctx, period, func() { fn(false) })
	wg.Wait()
}

// comparisonDue tells whether this replica leads, has rested since its last comparison or its start, and has something
// to compare.
func (m *member) comparisonDue(period time.Duration, up func(dc.NodeID) bool) bool {
	if !m.group.IsLeader() {
		return false
	}
	c := m.group.Compared()
	if c == nil {
		c = &consensus.Compared{At: m.opened}
	}
	period += period * time.Duration(m.id%compareLook) / compareLook / 8 // groups begin at different times
	rest, evenIdle := restAfter(c, period, func(n dc.NodeID) bool { return up(n) && !m.group.SkipsFull(n) })
	return time.Since(c.At) >= c.Took+rest && (evenIdle || m.group.Status().Applied > c.Through)
}

// restAfter returns the time from the end of a comparison to the next, and whether that is due without any write.
func restAfter(c *consensus.Compared, period time.Duration, up func(dc.NodeID) bool) (_ time.Duration, evenIdle bool) {
	switch {
	case len(c.Differ) > 0:
		return min(period, compareAgain), true
	case slices.ContainsFunc(c.Unfinished(), up):
		return max(min(period/compareRetries<<min(c.Retries, compareDoublings), period), c.Took), true
	}
	return max(period, c.Took), false
}

// compareOn has the leader of a group compare, wherever it is. If the group has none or loses it, the next one is asked,
// for as long as any other call would wait.
func (n *Node) compareOn(ctx context.Context, g dc.GroupID) (*consensus.Compared, error) {
	var giveUp time.Time
	for try := 0; ; try++ {
		c, err := n.compareOnce(ctx, g, try)
		if kind := dc.KindOf(err); err == nil || kind != dc.NotLeader && kind != dc.Unavailable {
			return c, err
		}
		if try == 0 {
			giveUp = time.Now().Add(dc.OpTimeout)
		}
		if time.Now().After(giveUp) || !retry.Sleep(ctx, comparePause) {
			return nil, err
		}
	}
}

// compareOnce follows the hints to the leader. A node without a replica begins at another one with each try.
func (n *Node) compareOnce(ctx context.Context, g dc.GroupID, try int) (*consensus.Compared, error) {
	m, ok := n.replicas.member(g)
	leader := dc.NodeID(0)
	switch rec, known := n.directory.group(g); {
	case ok:
		leader, _ = m.group.Leader()
	case known && len(rec.Nodes) > 0:
		leader = dc.NodeID(rec.Nodes[try%len(rec.Nodes)])
	case !known:
		return nil, dc.Errorf(dc.NotFound, "compare", g.String(), "there is no such group")
	}
	var err error
	for range compareHops {
		var c *consensus.Compared
		switch {
		case leader == 0:
			return nil, dc.Errorf(dc.Unavailable, "compare", g.String(), "the group has no leader now")
		case leader == n.id.Node && ok:
			c, err = m.group.Compare(ctx)
		default:
			c, err = n.replicas.host.CompareOn(ctx, leader, g)
			err = rpc.FromStatus(err)
		}
		if err == nil {
			return c, nil
		}
		e, is := errors.AsType[*dc.Error](err)
		if !is || e.Kind != dc.NotLeader {
			return nil, err
		}
		leader = e.Leader
	}
	return nil, err
}

// CompareGroup compares the content of a group's replicas now.
func (a *adminServer) CompareGroup(ctx context.Context, req *dcpb.AdminCompareGroupRequest) (*dcpb.AdminCompareGroupReply, error) {
	c, err := a.n.compareOn(ctx, dc.GroupID(req.Group))
	if err != nil {
		return nil, err
	}
	out := &dcpb.AdminCompareGroupReply{Index: uint64(c.Index), Undecided: c.Undecided}
	for _, r := range c.Replicas {
		x := &dcpb.AdminComparedReplica{Node: uint64(r.Node), Rows: r.Rows, Bytes: r.Bytes, Sum: r.Sum}
		if r.Err != nil {
			x.Err = r.Err.Error()
		}
		for _, d := range c.Differ {
			x.Differs = x.Differs || d == r.Node
		}
		out.Replicas = append(out.Replicas, x)
	}
	return out, nil
}
