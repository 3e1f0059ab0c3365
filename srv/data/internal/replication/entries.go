package replication

import (
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/internal/erasure"
)

// The lists of a row, a held and a task have entries (see [file.Holder]), which for whole copies are the nodes' ids.

func nodeOf(entry dc.NodeID) dc.NodeID { return file.HolderOf(entry).Node }

func nodesOf(entries []dc.NodeID) []dc.NodeID {
	nodes := make([]dc.NodeID, len(entries))
	for i, e := range entries {
		nodes[i] = nodeOf(e)
	}
	return nodes
}

// entryOn finds a node's entry, or returns 0.
func entryOn(entries []dc.NodeID, n dc.NodeID) dc.NodeID {
	for _, e := range entries {
		if nodeOf(e) == n {
			return e
		}
	}
	return 0
}

func selected(entries []dc.NodeID, is func(file.Holder) bool) []dc.NodeID {
	return slices.DeleteFunc(slices.Clone(entries), func(e dc.NodeID) bool { return !is(file.HolderOf(e)) })
}

// anyOn tells whether one of the entries is on a member of some kind.
func anyOn(members map[dc.NodeID]Member, entries []dc.NodeID, is func(Member) bool) bool {
	return slices.ContainsFunc(entries, func(e dc.NodeID) bool { return is(members[nodeOf(e)]) })
}

// recordOf gives the node of an entry, and the id under which it stores its part of a block.
func recordOf(block file.BlockID, entry dc.NodeID) file.BadCopy {
	h := file.HolderOf(entry)
	return file.BadCopy{Block: h.Record(block), Node: h.Node}
}

// recordBytes is how much an entry's node stores of a block.
func recordBytes(entry dc.NodeID, blockBytes int) int {
	return erasure.RecordBytes(file.HolderOf(entry), blockBytes)
}

func readable(entries []dc.NodeID) bool { return file.Spare(entries) >= 0 }
