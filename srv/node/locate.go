package node

import (
	"math/rand/v2"
	"slices"

	"missingos/srv/dc"
)

// This file has what a search (search.go) asks of the directory. None of it takes time in proportion to the cluster.

// recorded is the address of n in the map, or "".
func (d *directory) recorded(n dc.NodeID) string {
	rec, _ := d.node(n)
	return rec.GetAddress()
}

// candidates are the addresses that n has given itself and that the map has for it.
func (d *directory) candidates(n dc.NodeID) []string {
	address, err := d.address(n)
	if err != nil {
		return nil
	}
	if recorded := d.recorded(n); recorded != "" && recorded != address {
		return []string{address, recorded}
	}
	return []string{address}
}

// locate answers another node's search: the addresses of nodes, and of those that hold meta.
func (d *directory) locate(nodes []uint64) map[uint64]string {
	addresses := map[uint64]string{}
	rec, _ := d.group(dc.MetaGroup)
	for _, id := range slices.Concat(rec.GetNodes(), nodes[:min(len(nodes), maxSearchPeers+len(rec.GetNodes()))]) {
		if address, err := d.address(dc.NodeID(id)); err == nil && dc.NodeID(id) != d.self {
			addresses[id] = address
		}
	}
	return addresses
}

// disputed gives the map's addresses of a few nodes that have given themselves another.
func (d *directory) disputed() (addresses []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id := range d.heard { // from a random place
		if rec := d.nodes[id]; rec != nil {
			addresses = append(addresses, rec.Address)
		}
		if len(addresses) == searchSample {
			break
		}
	}
	return addresses
}

// someOthers picks a few other nodes at random that are not among except.
func (d *directory) someOthers(except []dc.NodeID) (nodes []dc.NodeID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id, rec := range d.nodes { // from a random place
		if !rec.Removed && !rec.Worker && id != d.self && !slices.Contains(except, id) {
			nodes = append(nodes, id)
		}
		if len(nodes) == searchSample {
			break
		}
	}
	return nodes
}

// someDown picks a few nodes at random that the leader of meta has not heard of lately.
func (d *directory) someDown() (nodes []dc.NodeID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	first := rand.IntN(len(d.down) + 1)
	for i := range min(len(d.down), searchSample) {
		if id := dc.NodeID(d.down[(first+i)%len(d.down)]); id != d.self && !d.nodes[id].GetRemoved() {
			nodes = append(nodes, id)
		}
	}
	return nodes
}

// setContacts offers the nodes that have answered a search as sources of the map.
func (d *directory) setContacts(nodes []dc.NodeID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.contacts = nodes[:min(len(nodes), searchSample)]
}
