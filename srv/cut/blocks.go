package cut

import (
	"context"
	"slices"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A Block is a block that a file of the cut refers to. An id stands for the same bytes for ever.
type Block struct {
	ID    file.BlockID
	Size  int
	Nodes []dc.NodeID // that had it at the cut, as entries: see [file.Holder]
	// Optional says that a backup is better without it than none. Blocks sets it if its owner has chosen fewer copies
	// than the default, and a caller may set it for others.
	Optional bool
}

// Proto returns the block as requests name it.
func (b Block) Proto() *cutpb.Block {
	nodes := dc.ConvertIDs[uint64](b.Nodes)
	return &cutpb.Block{Id: b.ID.Bytes(), Size: uint32(b.Size), Nodes: nodes, Optional: b.Optional}
}

// Blocks calls fn once for each block of the cut, in the order of their ids. It can be called again. An error of fn
// ends the listing and is returned.
func (c *Cut) Blocks(ctx context.Context, fn func(Block) error) error {
	var lists []*blockList
	for _, g := range c.Groups {
		if g.Kind == dc.KindData {
			lists = append(lists, &blockList{cut: c, group: g.ID})
		}
	}
	for {
		var first *Block
		for _, l := range lists {
			if err := l.fill(ctx); err != nil {
				return err
			}
			if len(l.page) > 0 && (first == nil || l.page[0].ID.Compare(first.ID) < 0) {
				first = &l.page[0]
			}
		}
		if first == nil {
			return nil
		}
		b := Block{ID: first.ID, Size: first.Size, Optional: true}
		for _, l := range lists { // while a slot moves, two groups have its blocks
			if len(l.page) > 0 && l.page[0].ID == b.ID {
				b.Optional = b.Optional && l.page[0].Optional
				b.Nodes, l.page = append(b.Nodes, l.page[0].Nodes...), l.page[1:]
			}
		}
		slices.Sort(b.Nodes)
		b.Nodes = slices.Compact(b.Nodes)
		if err := fn(b); err != nil {
			return err
		}
	}
}

// A blockList reads the blocks of one group, a page at a time.
type blockList struct {
	cut   *Cut
	group dc.GroupID
	page  []Block
	after []byte
	done  bool
}

// fill fetches the next page if the last one is used up.
func (l *blockList) fill(ctx context.Context) error {
	if len(l.page) > 0 || l.done {
		return nil
	}
	req := &cutpb.PageRequest{Cut: l.cut.id, Group: uint64(l.group), After: l.after}
	reply, err := call(ctx, l.cut.client.Blocks, req)
	if err != nil {
		return err
	}
	l.done = len(reply.Blocks) == 0
	for _, b := range reply.Blocks {
		id, err := file.ParseBlockID(b.Id)
		if err != nil {
			return err
		}
		block := Block{ID: id, Size: int(b.Size), Optional: b.Optional, Nodes: dc.ConvertIDs[dc.NodeID](b.Nodes)}
		l.page, l.after = append(l.page, block), b.Id
	}
	return nil
}

// ReadBlock returns the content of a block, verified against its writer's checksums. It finds copies that have moved
// since the cut. Call it from several goroutines for speed. The error names the block if no node has an intact copy.
// An optional block is then returned empty.
func (c *Cut) ReadBlock(ctx context.Context, b Block) ([]byte, error) {
	reply, err := call(ctx, c.client.ReadBlock, &cutpb.ReadBlockRequest{Block: b.Proto()})
	return reply.GetData(), err
}
