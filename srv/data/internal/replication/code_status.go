package replication

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// ageSteps is how many scans look for blocks that have come of age, within that age: one an hour by default.
const ageSteps = 24

func (s *counts) code(code file.Code) *dcpb.DataCodeStatus {
	if s.codes == nil {
		s.codes = map[file.Code]*dcpb.DataCodeStatus{}
	}
	if s.codes[code] == nil {
		s.codes[code] = &dcpb.DataCodeStatus{Code: code.String(), Spare: make([]uint64, code.Parity()+1)}
	}
	return s.codes[code]
}

// countCoded counts a block under the code that it has, and the one that it waits for. It tells whether it has one.
// c.mu must be held.
func (c *Manager) countCoded(n *counts, h held, keep []dc.NodeID) bool {
	s := stripeOf(h, keep)
	if asked := h.Coding.Asked.Code(); asked != 0 && asked != s.code && readable(keep) {
		c.countUncoded(n.code(asked), h)
	}
	if s.code == 0 {
		return false
	}
	sum, nodes := n.code(s.code), nodesOf(s.entries)
	addCoded(sum, s.entries, h.Bytes, h.Layout)
	if h.wantedCode() == 0 {
		sum.LeavingBytes += uint64(h.Bytes)
	}
	if s.lacking(h, keep) > 0 && c.pieceTarget(h, nodes, nodes) == 0 {
		sum.Short++
	}
	if anyOn(c.members, nodes, Member.leaving) && !c.canLeaveCode(h, s) {
		if _, to := c.betterPlace(h, s); to == 0 {
			sum.Stuck++
		}
	}
	if slices.ContainsFunc(nodes, func(n dc.NodeID) bool { return c.crowds(s.code, n, nodes) }) {
		sum.Crowded++
	}
	return true
}

// canLeaveCode tells whether a block should have another form than its stripe, and the nodes have room for that.
func (c *Manager) canLeaveCode(h held, s stripe) bool {
	want := h.wantedCode()
	if want == 0 {
		return c.placeCopies(h, file.Spare(s.entries)) != nil
	}
	return want != s.code && c.placePieces(h, want, 0) != nil
}

func addCoded(sum *dcpb.DataCodeStatus, entries []dc.NodeID, bytes int, layout file.Layout) {
	sum.Blocks++
	sum.Bytes += uint64(bytes)
	sum.PieceBytes += uint64(file.HolderOf(entries[0]).Code.Pieces() * recordBytes(entries[0], bytes))
	sum.CopyBytes += uint64(layout.Replicas() * bytes)
	sum.Spare[max(file.Spare(entries), 0)]++
}

func (c *Manager) countUncoded(sum *dcpb.DataCodeStatus, h held) {
	switch bytes := uint64(h.Bytes); h.exemption() {
	case notExempt:
		sum.WaitingBytes += bytes
	case exemptSmall:
		sum.SmallBytes += bytes
	case exemptShared:
		sum.SharedBytes += bytes
	case exemptReplicas:
		sum.ReplicasBytes += bytes
	case exemptCompressed:
		sum.CompressedBytes += bytes
	case exemptYoung:
		sum.YoungBytes += bytes
		c.recountAfterLocked(max(h.youngFor, h.Coding.Asked.After()/ageSteps))
	}
}

// tallyCoded shows the commonest progress before the next scan does, which in a large group is an hour away.
func (s *counts) tallyCoded(t task) {
	sum, was := s.codes[file.HolderOf(t.made[0]).Code], copyCount{t.copies, t.layout.Replicas()}
	switch {
	case sum == nil || t.noGain != 0:
	case t.converts && !file.Coded(t.was) && sum.WaitingBytes >= uint64(t.bytes) && s.copies[was] > 0:
		s.copies[was]--
		sum.WaitingBytes -= uint64(t.bytes)
		addCoded(sum, t.made, t.bytes, t.layout)
	case !t.converts && t.class < classDrain && t.spare+1 < len(sum.Spare) && sum.Spare[t.spare] > 0:
		sum.Spare[t.spare]--
		sum.Spare[t.spare+1]++
	}
}

// codesLocked gives the counts of each code for status.
func (c *Manager) codesLocked() (all []*dcpb.DataCodeStatus) {
	for _, code := range slices.Sorted(maps.Keys(c.status.codes)) {
		sum := proto.CloneOf(c.status.codes[code])
		switch sum.Obstacle = c.view.Load().topology.obstacle(code); {
		case sum.Obstacle != "" || sum.WaitingBytes+sum.LeavingBytes == 0:
		case time.Now().Before(c.pausedUntil):
			sum.Obstacle = "a backup is running, and would keep both the copies and the pieces until it ends"
		case sum.WaitingBytes > 0 && c.placePieces(held{}, code, 0) == nil:
			sum.Obstacle = fmt.Sprintf("too few nodes are up and have room for the %d pieces of a block", code.Pieces())
		}
		all = append(all, sum)
	}
	return all
}

// leftToCode estimates the bytes of blocks that are yet to be converted, or to be read for a piece that they lack.
func leftToCode(codes []*dcpb.DataCodeStatus) (left uint64) {
	for _, sum := range codes {
		left += sum.LeavingBytes
		if sum.Obstacle != "" {
			continue
		}
		left += sum.WaitingBytes
		for spare, blocks := range sum.Spare {
			left += blocks * uint64(len(sum.Spare)-1-spare) * (sum.Bytes / max(sum.Blocks, 1))
		}
	}
	return left
}
