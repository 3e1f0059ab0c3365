package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"missingos/consensus"
	"missingos/srv/dc"
)

// faultKinds gives the world's faults, and those that change the groups with real state machines.
func (c *cluster) faultKinds() []fault {
	// each makes a fault that does something to about half of the groups.
	each := func(name string, do func(g *realGroup, n dc.NodeID)) fault {
		return fault{name, func(w *world, n dc.NodeID) func() {
			for _, g := range c.groups {
				if w.rng.IntN(2) == 0 {
					do(g, n)
				}
			}
			return func() {}
		}}
	}
	changes := []fault{
		each("move replicas", c.move), each("replace replicas", c.replaceReplica), each("lose replicas", c.doom),
	}
	return slices.Concat(faults, slices.Repeat(changes, 3), []fault{
		each("hand over groups", c.handOver), each("snapshot groups", c.snapshot),
		{"snapshot, then power cut", func(w *world, _ dc.NodeID) func() {
			for _, n := range w.nodes() {
				for _, g := range c.groups {
					c.snapshot(g, n)
				}
			}
			w.killAll(w.rng)
			return w.heal
		}},
	})
}

// move chooses new voters for a group: usually three, and any number from one to all.
func (c *cluster) move(g *realGroup, _ dc.NodeID) {
	sizes := []int{1, 2, 3, 3, 3, clusterSize}
	chosen := c.rng.Perm(clusterSize)[:sizes[c.rng.IntN(len(sizes))]]
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(g.wanted)
	clear(g.replace)
	g.doomed = 0
	for _, i := range chosen {
		g.wanted[dc.NodeID(i+1)] = true
	}
}

// replaceReplica has the replica on node n removed, erased, and added again empty.
func (c *cluster) replaceReplica(g *realGroup, n dc.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if g.wanted[n] && len(g.wanted) > len(g.replace)+1 {
		g.replace[n] = true
	}
}

// doom has the replica on node n erased while it is a voter, as soon as the others are a majority without it.
func (c *cluster) doom(g *realGroup, n dc.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if g.wanted[n] && len(g.wanted) >= 3 {
		g.doomed = n
	}
}

func (c *cluster) handOver(g *realGroup, to dc.NodeID) {
	for _, n := range c.nodes() {
		if r := c.replica(c.process(n), g); r != nil && n != to && r.group.IsLeader() {
			ctx, cancel := context.WithTimeout(context.Background(), 4*usualDelay) // other faults meet it under way
			_ = r.group.TransferTo(ctx, to)
			cancel()
		}
	}
}

func (c *cluster) snapshot(g *realGroup, n dc.NodeID) {
	if r := c.replica(c.process(n), g); r != nil {
		takeSnapshot(r.group)
	}
}

// voters gives the nodes that should be the group's voters now, and whether no replica waits to be erased.
func (c *cluster) voters(g *realGroup) (want []dc.NodeID, final bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.nodes() {
		if g.wanted[n] && !g.replace[n] {
			want = append(want, n)
		}
	}
	return want, len(g.replace) == 0 && g.doomed == 0 && !g.losing
}

// leader finds a replica that a majority has just confirmed as the leader; nil if there is none.
func (c *cluster) leader(ctx context.Context, g *realGroup) (dc.NodeID, *realReplica) {
	for _, n := range c.nodes() {
		p := c.process(n)
		if r := c.replica(p, g); r != nil && r.group.IsLeader() {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			err := r.group.ReadBarrier(ctx)
			cancel()
			if err == nil && !p.dead.Load() {
				return n, r
			}
		}
	}
	return 0, nil
}

// reconcile moves a group towards its wanted voters, in the place of meta's controller and srv/node.
func (c *cluster) reconcile(ctx context.Context, g *realGroup, rng *rand.Rand) {
	var reached []dc.NodeID
	for sleep(ctx, time.Duration(rng.IntN(300))*time.Millisecond) == nil {
		want, final := c.voters(g)
		if final && slices.Equal(want, reached) && rng.IntN(10) > 0 { // a leader may also add a member by itself
			continue
		}
		reached = nil
		step, cancel := context.WithTimeout(ctx, 2*time.Second)
		if self, r := c.leader(step, g); r != nil {
			st := r.group.Status()
			erased := c.eraseRemoved(step, g, st, want)
			if c.changeMembers(step, g, self, r.group, st, want); erased && hasVoters(st, want) {
				reached = want
			}
			if hasVoters(st, want) && c.lose(ctx, g, want) {
				reached = nil
			}
		}
		cancel()
	}
}

// lose erases the doomed replica, if there is one among these voters, and gives its node an empty one. It returns when
// a leader has removed the lost replica from the configuration: another change could cost the majority until then.
func (c *cluster) lose(ctx context.Context, g *realGroup, voters []dc.NodeID) (lost bool) {
	c.mu.Lock()
	n := g.doomed
	g.doomed, g.losing = 0, n != 0
	c.mu.Unlock()
	lost = len(voters) >= 3 && slices.Contains(voters, n) && c.erase(ctx, g, n)
	for lost && sleep(ctx, 100*time.Millisecond) == nil {
		c.create(g, n, false)
		if _, r := c.leader(ctx, g); r != nil {
			st := r.group.Status()
			if len(st.Leaving) == 0 && !slices.Contains(st.Members, consensus.Member{Node: n, Voter: true}) {
				break
			}
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	g.losing = false
	return lost
}

// eraseRemoved erases the replicas whose removal is committed, and tells whether none is left.
func (c *cluster) eraseRemoved(ctx context.Context, g *realGroup, st consensus.Status, want []dc.NodeID) (all bool) {
	all = true
	for _, n := range c.nodes() {
		isNode := func(m consensus.Member) bool { return m.Node == n }
		if slices.Contains(want, n) || slices.ContainsFunc(slices.Concat(st.Members, st.Leaving), isNode) {
			continue
		}
		if !c.erase(ctx, g, n) {
			all = false
			continue
		}
		c.mu.Lock()
		delete(g.replace, n)
		c.mu.Unlock()
	}
	return all
}

// changeMembers makes the next change, if one is due. Any of them may fail, and is then tried again.
func (c *cluster) changeMembers(
	ctx context.Context, g *realGroup, self dc.NodeID, leader *consensus.Group, st consensus.Status, want []dc.NodeID,
) {
	for _, n := range want {
		if slices.Contains(st.Members, consensus.Member{Node: n, Voter: true}) {
			continue
		}
		c.create(g, n, c.flaw.alwaysBootstrap)
		if !slices.Contains(st.Members, consensus.Member{Node: n}) {
			_ = leader.AddNonVoter(ctx, n, st.ConfIndex)
		} else if _, received, err := leader.Lag(ctx, n); err == nil && received >= st.ConfIndex {
			_ = leader.Promote(ctx, n, st.ConfIndex)
		}
		return
	}
	for _, m := range st.Members {
		if m.Node != self && !slices.Contains(want, m.Node) {
			_ = leader.Remove(ctx, m.Node, st.ConfIndex)
			return
		}
	}
	if !slices.Contains(want, self) {
		_ = leader.TransferTo(ctx, want[0])
	}
}

// hasVoters tells whether the members are exactly these voters.
func hasVoters(st consensus.Status, want []dc.NodeID) bool {
	other := func(m consensus.Member) bool { return !m.Voter || !slices.Contains(want, m.Node) }
	return len(st.Members) == len(want) && len(st.Leaving) == 0 && !slices.ContainsFunc(st.Members, other)
}
