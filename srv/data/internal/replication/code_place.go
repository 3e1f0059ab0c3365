package replication

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Pieces go to few sets of nodes, for the reason given in copysets.go. Rendezvous hashing chooses them, so all groups
// and leaders agree without remembering anything.
const (
	// setsPerNode is how many sets a node codes for. With 4+2 they have 120 triples, as many as a writer's copysets.
	setsPerNode = 6
	// setRun is how many consecutive blocks of a writer take the same set, so that a batch syncs few nodes.
	setRun = 16
)

// A domain is nodes that may fail together: a zone if there are several, or else a rack if there are several of those,
// or else a single node.
type domain struct {
	label string
	node  dc.NodeID
}

// A topology is the domains of a cluster.
type topology struct {
	level   string         // zone, rack, or empty
	staying map[domain]int // nodes that are neither gone nor draining
}

func newTopology(members iter.Seq[Member]) topology {
	zones, racks := map[string]bool{}, map[string]bool{}
	for m := range members {
		if !m.Removed {
			zones[m.Zone], racks[m.Rack] = true, true
		}
	}
	t := topology{staying: map[domain]int{}}
	if len(zones) > 1 {
		t.level = "zone"
	} else if len(racks) > 1 {
		t.level = "rack"
	}
	for m := range members {
		if !m.leaving() {
			t.staying[t.domainOf(m)]++
		}
	}
	return t
}

func (t topology) domainOf(m Member) domain {
	switch t.level {
	case "zone":
		return domain{label: m.Zone}
	case "rack":
		return domain{label: m.Rack}
	}
	return domain{node: m.Node}
}

// obstacle says why the cluster is too small for a code, or is empty.
func (t topology) obstacle(code file.Code) string {
	nodes, places := 0, 0
	for _, n := range t.staying {
		if nodes, places = nodes+n, places+min(n, code.Parity()); places >= code.Pieces() {
			return ""
		}
	}
	if nodes < code.Pieces() {
		return fmt.Sprintf("code %s needs %d nodes, but only %d full members are neither dead nor draining",
			code, code.Pieces(), nodes)
	}
	return fmt.Sprintf("code %s survives the loss of a %s only with at most %d of its %d pieces in each, "+
		"and the cluster's %[2]ss can take only %[5]d", code, t.level, code.Parity(), code.Pieces(), places)
}

// CheckCode returns dc.Invalid if the cluster is too small for a code. It asks for the members, since a manager's view
// may lack nodes that have just joined.
func CheckCode(ctx context.Context, cfg Config, code file.Code) error {
	list := cfg.Members
	if cfg.Watch != nil {
		list = cfg.Watch()
	}
	if list == nil {
		return dc.Errorf(dc.Unsupported, "", "", "the replication manager is not running on this node")
	}
	members, err := list(ctx)
	if err != nil {
		return dc.Errorf(dc.Unavailable, "", "", "cannot list the nodes: %v", err)
	}
	if why := newTopology(slices.Values(members)).obstacle(code); why != "" {
		return dc.Errorf(dc.Invalid, "", "", "%s", why)
	}
	return nil
}

// crowds tells whether a piece on n is one too many for its domain, beside those on nodes. c.mu must be held.
func (c *Manager) crowds(code file.Code, n dc.NodeID, nodes []dc.NodeID) bool {
	t, others := c.view.Load().topology, 0
	if t.level == "" {
		return false
	}
	for _, o := range nodes {
		if o != n && t.domainOf(c.members[o]) == t.domainOf(c.members[n]) {
			others++
		}
	}
	return others >= code.Parity()
}

// placePieces chooses the entries of a block that a node is to code, or returns nil. c.mu must be held.
func (c *Manager) placePieces(h held, code file.Code, coder dc.NodeID) (entries []dc.NodeID) {
	var nodes []dc.NodeID
	piece := h // a node that is too full for other pieces can still code its own copies, which frees space
	piece.Bytes /= code.Data()
	if c.accepts(piece, coder, time.Now()) {
		nodes = append(nodes, coder)
	}
	set := nodePair{coder, dc.NodeID(runOf(h.Block).affinity(0) >> 32 % setsPerNode)}
	for len(nodes) < code.Pieces() {
		n, _ := c.rendezvous(h, set, nodes, nodes)
		if n == 0 || c.crowds(code, n, nodes) {
			return nil
		}
		nodes = append(nodes, n)
	}
	// Turning the order spreads parity, which readers leave alone. Another attempt turns it further, because the nodes
	// cannot take the same pieces again until they have deleted them.
	turn := h.Block.Seq%uint64(len(nodes)) + uint64(len(h.excluded))
	for i := range nodes {
		n := nodes[(i+int(turn))%len(nodes)]
		entries = append(entries, file.Holder{Node: n, Code: code, Index: i, BlockBytes: h.Bytes}.Entry())
	}
	return entries
}

// runOf is a key for hashing that neighbouring blocks share.
func runOf(id file.BlockID) nodePair { return nodePair{dc.NodeID(id.Node), dc.NodeID(id.Seq / setRun)} }

// setOf is a key for hashing that does not depend on the order of nodes.
func setOf(nodes []dc.NodeID) (key nodePair) {
	for _, n := range nodes {
		key[0] += dc.NodeID(nodePair{}.affinity(n))
	}
	return key
}

// pieceTarget chooses a node for a piece beside those on others, or returns 0. Each set has two candidates, since a
// single one would make a repair wait for the node that most sets have chosen. c.mu must be held.
func (c *Manager) pieceTarget(h held, others, except []dc.NodeID) dc.NodeID {
	first, second := c.rendezvous(h, setOf(others), others, except)
	if second == 0 || slices.Contains(h.batched, first) {
		return first
	}
	if slices.Contains(h.batched, second) || !c.mayReceive(first, time.Now()) {
		return second
	}
	return first
}

// rendezvous gives the two nodes with the highest scores for a key, among those with room that share least with others.
func (c *Manager) rendezvous(h held, key nodePair, others, except []dc.NodeID) (first, second dc.NodeID) {
	now, targets := time.Now(), c.targetsOf(h)
	for _, t := range targets.tiers(c.members, others) {
		var best, next uint64
		for i := range t.size {
			n := targets.node(t, i)
			switch score := key.affinity(n); {
			case score < next || slices.Contains(except, n) || !c.accepts(h, n, now):
			case score >= best:
				first, best, second, next = n, score, first, best
			default:
				second, next = n, score
			}
		}
		if first != 0 {
			break
		}
	}
	return first, second
}

// placeCopies chooses the nodes of a coded block that is to have copies again. It returns nil if that would make the
// block less safe than it is and should be. c.mu must be held.
func (c *Manager) placeCopies(h held, spare int) []dc.NodeID {
	wanted := h.Layout.Replicas()
	nodes := selected(h.up, func(x file.Holder) bool { return x.Code == 0 && c.members[x.Node].open() })
	h.batched = nil
	for len(nodes) < wanted {
		n, ok := c.target(h, nodes, nodes)
		if !ok {
			break
		}
		nodes = append(nodes, n)
	}
	if len(nodes) < min(wanted, spare+1) {
		return nil
	}
	return nodes
}
