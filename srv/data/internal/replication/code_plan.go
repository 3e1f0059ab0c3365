package replication

import (
	"cmp"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/machine/data"
)

// An exemption is why a block has copies although a file asks for a code.
type exemption int

const (
	notExempt exemption = iota
	exemptSmall
	exemptShared
	exemptReplicas
	exemptCompressed
	exemptYoung
)

func (h held) exemption() exemption {
	copies, parity := h.Layout.Replicas(), h.Coding.Asked.Code().Parity()
	switch {
	case h.Bytes < file.MinCodedBytes || !h.Block.Codable():
		return exemptSmall
	case h.Coding.Shared && (parity < copies || !file.Coded(h.Nodes)): // a clone must not make the original less safe
		return exemptShared
	case copies == 1 || copies-1 > parity:
		return exemptReplicas
	case h.Coding.NoGain:
		return exemptCompressed
	case h.youngFor > 0 && !file.Coded(h.Nodes):
		return exemptYoung
	}
	return notExempt
}

// wantedCode is the code that a block should have now, or 0 for copies.
func (h held) wantedCode() file.Code {
	if h.Coding.Asked == 0 || h.exemption() != notExempt {
		return 0
	}
	return h.Coding.Asked.Code()
}

// needsConversion tells whether a block has anything of another form than it should have.
func (h held) needsConversion() bool {
	want := h.wantedCode()
	return slices.ContainsFunc(h.Nodes, func(e dc.NodeID) bool { return file.HolderOf(e).Code != want })
}

// hearCoding has a block looked at when it is old enough.
func (c *Manager) hearCoding(e data.CodingChanged) {
	c.changes.Add(1)
	if e.Bytes < file.MinCodedBytes {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if e.Wait == 0 {
		c.noteLocked(e.Block, 0)
	}
	c.recountAfterLocked(e.Wait)
}

// A stripe is pieces of one code that count: each piece once, and each on another node. A row has other entries too if
// they are bad or gone, or if a slot has brought a second list.
type stripe struct {
	code    file.Code
	entries []dc.NodeID
}

// stripeOf takes the code that the block should have, or else any that gives the block. If none does, the code is 0.
func stripeOf(h held, keep []dc.NodeID) (s stripe) {
	var pieces []dc.NodeID
	for _, e := range keep {
		code := file.HolderOf(e).Code
		if code == 0 || code == s.code || s.code != 0 && code != h.wantedCode() {
			continue
		}
		if of := selected(keep, func(x file.Holder) bool { return x.Code == code }); readable(of) {
			s.code, pieces = code, of
		}
	}
	for _, e := range pieces {
		if x := file.HolderOf(e); !s.has(x.Index) && entryOn(s.entries, x.Node) == 0 {
			s.entries = append(s.entries, e)
		}
	}
	return s
}

func (s stripe) has(index int) bool {
	return slices.ContainsFunc(s.entries, func(e dc.NodeID) bool { return file.HolderOf(e).Index == index })
}

// lacking counts the copies or pieces that a block should have in its present form, and has not.
func (s stripe) lacking(h held, keep []dc.NodeID) int {
	if s.code == 0 {
		return max(h.Layout.Replicas()-1-file.Spare(keep), 0)
	}
	return s.code.Pieces() - len(s.entries)
}

// planCoded says what a readable block needs next that has pieces or should have them. In this order, that is: its
// right form, a piece that it lacks, a piece on a better node, or fewer entries. c.mu must be held.
func (c *Manager) planCoded(t task, h held, keep []dc.NodeID) (task, bool) {
	s, want := stripeOf(h, keep), h.wantedCode()
	switch t.spare = file.Spare(keep); {
	case s.lacking(h, keep) > 0:
		t.class = min(classLast+t.spare, classInPlace)
	case anyOn(c.members, keep, Member.leaving):
		t.class = classDrain
	default:
		t.class = classCode
	}
	if s.code != want {
		if t, ok := c.convert(t, h, want, nil); ok {
			return t, true
		}
	}
	if s.code == 0 && !file.Coded(h.Nodes) {
		return t, false
	} else if s.code == 0 { // copies, and too few pieces
		return c.convert(t, h, 0, nil)
	}
	if t, ok := c.rebuild(t, h, s, keep); ok {
		return t, true
	}
	if from, to := c.betterPlace(h, s); to != 0 {
		t.class = classDrain
		return movePiece(t, h, from, to)
	}
	if t.gone = selected(h.Nodes, func(x file.Holder) bool { return c.members[x.Node].Removed }); len(t.gone) > 0 {
		t.class, t.now = classSurplus, selected(h.Nodes, func(x file.Holder) bool { return !c.members[x.Node].Removed })
		return t, true
	}
	// Converting to the pieces that it has proves those before the rest goes.
	complete := s.lacking(h, keep) == 0 && !anyOn(c.members, s.entries, Member.down)
	if complete && s.code == want && len(h.Nodes) > len(s.entries) {
		return c.convert(t, h, want, s.entries)
	}
	return t, false
}

// awaitsRoom tells whether a block with one copy, whose pieces find no place, should wait for the space that the coding
// of others frees. After a restore, further copies could fill the nodes so that no block is ever coded again.
func (c *Manager) awaitsRoom(h held, now time.Time) bool {
	return len(h.Nodes) == 1 && h.wantedCode() != 0 && !h.repairOnly && !h.awaited &&
		(c.codingSingle > 0 || now.Before(c.freeingUntil)) && c.view.Load().topology.obstacle(h.wantedCode()) == ""
}

// convert has t give the block a code, or copies if that is 0. It chooses the entries unless they are given.
func (c *Manager) convert(t task, h held, code file.Code, entries []dc.NodeID) (task, bool) {
	now := time.Now()
	coders := nodesOf(selected(h.up, func(x file.Holder) bool {
		return !slices.Contains(h.excluded, x.Node) && !now.Before(c.nodes[x.Node].avoidUntil)
	}))
	if len(coders) == 0 || h.repairOnly || h.awaited {
		return t, false
	}
	run := runOf(h.Block)
	coder := slices.MaxFunc(coders, func(a, b dc.NodeID) int { return cmp.Compare(run.affinity(a), run.affinity(b)) })
	if code == 0 {
		entries = c.placeCopies(h, t.spare)
	} else if entries == nil {
		entries = c.placePieces(h, code, coder)
	}
	t.converts, t.target, t.from, t.sources, t.made, t.now = true, coder, []dc.NodeID{coder}, h.up, entries, entries
	t.gone = selected(h.Nodes, func(x file.Holder) bool { return c.members[x.Node].gone() })
	return t, entries != nil
}

// rebuild has t make a piece that the stripe lacks. As with copies, that happens in place unless much is waiting.
func (c *Manager) rebuild(t task, h held, s stripe, keep []dc.NodeID) (task, bool) {
	if s.lacking(h, keep) == 0 {
		return t, false
	}
	nodes, waiting := nodesOf(s.entries), int64(0)
	for _, q := range c.queue[:classDrain] {
		waiting += q.bytes
	}
	to := c.pieceTarget(h, nodes, nodes)
	for _, e := range h.bad {
		x := file.HolderOf(e)
		fits := x.Code == s.code && !s.has(x.Index) && !slices.Contains(nodes, x.Node)
		if fits && (x.Node == to || waiting <= file.MaxFetchBytes && c.accepts(h, x.Node, time.Now())) {
			return makePiece(t, h, x)
		}
	}
	if to == 0 {
		return t, false
	}
	piece := file.Holder{Node: to, Code: s.code, BlockBytes: h.Bytes}
	for s.has(piece.Index) {
		piece.Index++
	}
	for _, e := range h.Nodes {
		if x := file.HolderOf(e); x.Code != s.code || x.Index != piece.Index {
			t.now = append(t.now, e)
		} else if _, damaged := c.bad[recordOf(h.Block, e)]; !damaged && !slices.Contains(keep, e) {
			t.gone = append(t.gone, e)
		}
	}
	t.now = append(t.now, piece.Entry())
	return makePiece(t, h, piece)
}

// betterPlace finds a piece on a draining node or in a crowded domain, and a node that can take it.
func (c *Manager) betterPlace(h held, s stripe) (from, to dc.NodeID) {
	nodes := nodesOf(s.entries)
	for i, n := range nodes {
		drains, crowded := c.members[n].Drain, c.crowds(s.code, n, nodes)
		if !drains && !(crowded && c.members[n].Up) {
			continue
		}
		rest := drop(nodes, n)
		// A drain must not make a block less safe, but need not make it safer.
		if to := c.pieceTarget(h, rest, nodes); to != 0 && (drains && crowded || !c.crowds(s.code, to, rest)) {
			return s.entries[i], to
		}
	}
	return 0, 0
}

// movePiece has t put the piece of an entry on another node.
func movePiece(t task, h held, from, to dc.NodeID) (task, bool) {
	piece := file.HolderOf(from)
	piece.Node = to
	t.now = drop(h.Nodes, piece.Entry())
	t.now[slices.Index(t.now, from)] = piece.Entry()
	return makePiece(t, h, piece)
}

// makePiece has t store a piece, which is copied if a node has it and otherwise decoded.
func makePiece(t task, h held, piece file.Holder) (task, bool) {
	t.target, t.made = piece.Node, []dc.NodeID{piece.Entry()}
	t.sources = selected(h.up, func(x file.Holder) bool { return x.Code == piece.Code })
	if same := selected(t.sources, func(x file.Holder) bool { return x.Index == piece.Index }); len(same) > 0 {
		t.from, t.bytes = nodesOf(same), recordBytes(same[0], h.Bytes)
		return t, true
	}
	t.from = nodesOf(t.sources)
	return t, readable(t.sources)
}
