package client

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
)

const (
	// maxPeers is how many other nodes a writer gives its blocks to, as long as they take them.
	maxPeers = 16
	// Among more than manyNodes a writer has peerSets sets of setPeers instead, and takes the next after turnBytes. A
	// large file then has more nodes to serve its readers. The sets have as many pairs as maxPeers do, 120, so three
	// failures are no likelier to lose a block.
	manyNodes = 2 * maxPeers
	peerSets  = 8
	setPeers  = 6
	turnBytes = 16 * dc.MiB
	// Peers are chosen again after peersFreshFor, or after peersKeptFor if the nodes have changed or one has failed.
	peersFreshFor = 5 * time.Second
	peersKeptFor  = 250 * time.Millisecond
	wasFullFor    = 5 * time.Minute
)

// A placement says where a writer puts its blocks. Its slices are never changed.
type placement struct {
	peers []dc.NodeID // with the writer, if that takes blocks
	spare []dc.NodeID // all other nodes, best first, for a block that too few peers take
}

// peerCaches are all placements of a writer.
type peerCaches struct {
	single peerCache
	sets   [peerSets]peerCache
	placed atomic.Uint64 // bytes
}

// peerCache keeps one placement in a cluster with more nodes than peers.
type peerCache struct {
	mu sync.Mutex
	placement
	nodes    []dc.NodeID // that it was chosen from
	at       time.Time
	failures uint64 // suspects.failures when it was chosen
}

// placement gives the nodes for a new block, at a cost that does not grow with the cluster.
func (d *Data) placement(bytes, copies int) placement {
	nodes := d.nodes()
	if len(nodes) <= maxPeers+1 {
		return placement{peers: nodes}
	}
	c, set, size := &d.peers.single, uint64(0), maxPeers
	if len(nodes) > manyNodes && copies <= replicas {
		set = d.peers.placed.Add(uint64(bytes)) / turnBytes % peerSets
		c, size = &d.peers.sets[set], setPeers
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	age, failures := time.Since(c.at), d.suspect.failures.Load()
	// A node's directory returns the same slice until its list changes.
	same := len(nodes) == len(c.nodes) && &nodes[0] == &c.nodes[0] && failures == c.failures
	if age >= peersFreshFor || age >= peersKeptFor && !same {
		c.placement, c.nodes, c.at, c.failures = d.choosePeers(nodes, set, size), nodes, time.Now(), failures
	}
	return c.placement
}

// choosePeers takes nodes from each zone in turn, and within a zone from each rack in turn. Nodes that have failed or
// were full come last, so another node of the same rack or zone takes their place.
func (d *Data) choosePeers(nodes []dc.NodeID, set uint64, size int) placement {
	var self, good, bad []dc.NodeID
	for _, n := range byAffinity(d.c.Node()^dc.NodeID(scramble(set)), nodes) { // each set has an order of its own
		switch {
		case n == d.c.Node():
			self = append(self, n)
		case d.suspect.has(n) || d.suspect.wasFull.has(n):
			bad = append(bad, n)
		default:
			good = append(good, n)
		}
	}
	if domain := d.cfg.Domain; domain != nil {
		good = inTurns(good, func(n dc.NodeID) [2]string { zone, rack := domain(n); return [2]string{zone, rack} })
		good = inTurns(good, func(n dc.NodeID) string { zone, _ := domain(n); return zone })
	}
	all, n := slices.Concat(self, good, bad), len(self)+size
	return placement{peers: all[:n], spare: all[n:]}
}

// inTurns orders nodes so that the first of each group come first, then the second of each, and so on.
func inTurns[K comparable](nodes []dc.NodeID, group func(dc.NodeID) K) []dc.NodeID {
	var turns [][]dc.NodeID
	seen := map[K]int{}
	for _, n := range nodes {
		k := group(n)
		turn := seen[k]
		if seen[k]++; turn == len(turns) {
			turns = append(turns, nil)
		}
		turns[turn] = append(turns[turn], n)
	}
	return slices.Concat(turns...)
}

// byAffinity orders nodes by rendezvous hashing: each writer has an order of its own, and a node that joins or leaves
// does not change the order of the others.
func byAffinity(writer dc.NodeID, nodes []dc.NodeID) []dc.NodeID {
	seed := scramble(uint64(writer))
	return slices.SortedFunc(slices.Values(nodes), func(a, b dc.NodeID) int {
		return cmp.Compare(scramble(seed^uint64(a)), scramble(seed^uint64(b)))
	})
}

// scramble is the output function of SplitMix64.
func scramble(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
