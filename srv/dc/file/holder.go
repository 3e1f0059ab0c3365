package file

import (
	"slices"

	"missingos/srv/dc"
)

// A Holder is a decoded entry in the list of a block's nodes, such as [Location.Nodes] and [Extent.Nodes].
//
// The entry of a whole copy is the id of its node. The entry of a piece also says, above the lowest 32 bits, which
// piece that is and how long the block. Each entry thus stands for itself, and lists can be carried, sorted and merged
// by code that knows nothing of pieces. Code that looks up or calls a node must use [HolderOf].
type Holder struct {
	Node dc.NodeID
	// The rest is zero for a whole copy.
	Code       Code
	Index      int // data pieces come first
	BlockBytes int
}

// A tag names a piece in one byte: tagMark, three bits of code and four of index. It is stored in entries, and in the
// highest byte of a piece's id.
const (
	tagMark        = 0x80
	tagIndexBits   = 4
	entryTagShift  = 32
	entrySizeShift = 40
	idTagShift     = 24
	pieceAlign     = 4 * dc.KiB
)

// HolderOf decodes an entry. One that names no valid piece is taken for the id of a node.
func HolderOf(entry dc.NodeID) Holder {
	h, ok := untag(uint8(entry >> entryTagShift))
	h.Node, h.BlockBytes = dc.NodeID(uint32(entry)), int(entry>>entrySizeShift)
	if !ok || h.BlockBytes == 0 || h.BlockBytes > dc.MaxBlockBytes {
		return Holder{Node: entry}
	}
	return h
}

func untag(tag uint8) (h Holder, ok bool) {
	h.Code, h.Index = Code(tag&^tagMark>>tagIndexBits), int(tag%(1<<tagIndexBits))
	return h, tag&tagMark != 0 && h.Index < h.Code.Pieces()
}

func (h Holder) tag() uint8 {
	if h.Code == 0 {
		return 0
	}
	return tagMark | uint8(h.Code)<<tagIndexBits | uint8(h.Index)
}

// Entry is the reverse of [HolderOf].
func (h Holder) Entry() dc.NodeID {
	return h.Node | dc.NodeID(h.tag())<<entryTagShift | dc.NodeID(h.BlockBytes)<<entrySizeShift
}

// Record gives the id under which the node stores its copy or piece of a block.
func (h Holder) Record(block BlockID) BlockID {
	block.Node |= uint32(h.tag()) << idTagShift
	return block
}

// PayloadBytes is the length of a piece without its trailer. Data piece i has the block's bytes from i times that on.
func (h Holder) PayloadBytes() int {
	row := h.Code.Data() * pieceAlign
	return (h.BlockBytes + row - 1) / row * pieceAlign
}

// Codable tells whether an id has room for the tag of a piece. A block without that room keeps its copies.
func (b BlockID) Codable() bool { return b.Node>>idTagShift == 0 }

// Whole gives the block that a store's record is a copy or a piece of.
func (b BlockID) Whole() BlockID {
	if code, _ := b.Piece(); code != 0 {
		b.Node %= 1 << idTagShift
	}
	return b
}

// Piece tells which piece a store's record is. The code is 0 for a whole copy.
func (b BlockID) Piece() (_ Code, index int) {
	if h, ok := untag(uint8(b.Node >> idTagShift)); ok {
		return h.Code, h.Index
	}
	return 0, 0
}

// Coded tells whether any of a block's entries is that of a piece.
func Coded(entries []dc.NodeID) bool {
	return slices.ContainsFunc(entries, func(e dc.NodeID) bool { return HolderOf(e).Code != 0 })
}

// Names tells whether the entries of a record's block say that a node should store that record.
func Names(entries []dc.NodeID, node dc.NodeID, record BlockID) bool {
	return slices.ContainsFunc(entries, func(e dc.NodeID) bool {
		h := HolderOf(e)
		return h.Node == node && h.Record(record.Whole()) == record
	})
}

// Spare tells how many nodes a block with these entries can lose at least. It is -1 if they do not give the block.
// Two entries of the same piece count as one, and so do two pieces on one node.
func Spare(entries []dc.NodeID) int {
	var codes [len(codeShapes)]struct {
		seen, counted [1 << tagIndexBits]bool // by index
		distinct      int
		nodes         []dc.NodeID
	}
	spare, copies := -1, 0
	for _, e := range entries {
		h := HolderOf(e)
		if h.Code == 0 {
			copies++
			continue
		}
		c := &codes[h.Code]
		if !c.seen[h.Index] {
			c.seen[h.Index], c.distinct = true, c.distinct+1
		}
		if !c.counted[h.Index] && !slices.Contains(c.nodes, h.Node) {
			c.counted[h.Index], c.nodes = true, append(c.nodes, h.Node)
		}
		if c.distinct >= h.Code.Data() {
			spare = max(spare, len(c.nodes)-h.Code.Data(), 0)
		}
	}
	return max(spare, copies-1)
}
