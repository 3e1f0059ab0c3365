package client

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// writerAmong makes the client of a writer in a cluster of nodes 1 to n.
func writerAmong(self dc.NodeID, n int, domain func(dc.NodeID) (zone, rack string)) *Data {
	nodes := make([]dc.NodeID, n)
	for i := range nodes {
		nodes[i] = dc.NodeID(i + 1)
	}
	return &Data{c: New(Config{Node: self}), cfg: DataConfig{Nodes: func() []dc.NodeID { return nodes }, Domain: domain}}
}

func TestPeersCoverSmallZonesAndReplaceFullNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lookups := 0
		domain := func(n dc.NodeID) (zone, rack string) {
			switch lookups++; {
			case n > 1999:
				return "tiny", ""
			case n > 1950:
				return "small", fmt.Sprint(n % 2)
			}
			return "large", fmt.Sprint(n % 40)
		}
		d := writerAmong(1, 2000, domain)
		full := map[dc.NodeID]bool{}
		for range 5 { // each time, the peers in the small zone fill up
			d.candidates()
			lookups = 0
			for range 50 {
				nodes, zones := d.candidates(), map[string]bool{}
				for _, n := range nodes[:replicas] {
					zone, _ := domain(n)
					zones[zone] = true
				}
				anyFull := slices.ContainsFunc(nodes, func(n dc.NodeID) bool { return full[n] })
				if len(nodes) != setPeers+1 || len(zones) != 3 || anyFull {
					t.Fatalf("candidates %v are in zones %v; full: %v", nodes, zones, full)
				}
			}
			if lookups > 50*10*maxPeers {
				t.Fatalf("50 blocks took %d lookups of nodes", lookups)
			}
			for _, n := range d.candidates() {
				if zone, _ := domain(n); zone == "small" {
					full[n] = true
					d.suspect.note(n, dc.NoSpace)
				}
			}
			time.Sleep(time.Second)
		}
	})
}

func TestWritersSpreadTheirPeersOverAllNodes(t *testing.T) {
	const nodes = 300
	writers := map[dc.NodeID]int{}
	for self := range dc.NodeID(nodes) {
		for _, n := range writerAmong(self+1, nodes, nil).placement(0, replicas+1).peers[1:] {
			writers[n]++
		}
	}
	for n := range dc.NodeID(nodes) {
		if got := writers[n+1]; got == 0 || got > 3*maxPeers {
			t.Errorf("node %s is a peer of %d writers, want about %d", n+1, got, maxPeers)
		}
	}
}

func TestALargeFileHasManyNodesAndFewCopysets(t *testing.T) {
	d, nodes, pairs := writerAmong(1, 100, nil), map[dc.NodeID]bool{}, map[[2]dc.NodeID]bool{}
	for range 5000 {
		others := d.order(d.placement(dc.MaxBlockBytes, replicas).peers[1:], replicas)[:2]
		slices.Sort(others)
		nodes[others[0]], nodes[others[1]], pairs[[2]dc.NodeID(others)] = true, true, true
	}
	if len(nodes) < 2*maxPeers || len(pairs) > maxPeers*(maxPeers-1)/2 {
		t.Errorf("the blocks lie on %d nodes, in %d pairs", len(nodes), len(pairs))
	}
	if got := len(d.placement(1, file.MaxReplicas).peers); got < file.MaxReplicas {
		t.Errorf("%d nodes for %d copies", got, file.MaxReplicas)
	}
}

// candidates orders the peers for a block with the default number of copies.
func (d *Data) candidates() []dc.NodeID { return d.order(d.placement(0, replicas).peers, replicas) }
