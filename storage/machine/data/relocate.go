package data

import (
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// relocate changes where blocks are. A move is left out if the row is not what the mover saw, if a node that it adds has yet to delete an older copy (the
// deletion would take the new one), or if it comes too late; the copies that it made are garbage then.
func (o *operation) relocate(c *command.DataRelocate) (*command.DataResult, error) {
	res := &command.DataResult{}
	late := o.tx.Clock() > c.UntilMs || o.share.frozen() // the group that takes the slot would not hear of it
	for _, m := range c.Moves {
		res.Moved = append(res.Moved, !late && o.move(m))
		if !res.Moved[len(res.Moved)-1] {
			o.disown(m)
		}
	}
	return res, nil
}

func (o *operation) move(m *command.DataMove) bool {
	row, ok := loadBlock(o.tx, m.Block)
	if !ok || len(m.Now) == 0 || !slices.Equal(row.Nodes, m.Was) {
		return false
	}
	for _, n := range m.Now {
		if !slices.Contains(m.Was, n) && AwaitsDeletion(o.tx, m.Block, dc.NodeID(n)) {
			return false
		}
	}
	for _, n := range m.Was {
		if !slices.Contains(m.Now, n) && !slices.Contains(m.Gone, n) {
			o.tx.Set(entryGarbageKey(dc.NodeID(n), m.Block), nil)
		}
	}
	emitPlaced(o.tx, m.Block, row.Nodes, m.Now)
	row.Nodes = m.Now
	if m.NoGain != 0 {
		row.NoGain = noGainMark(row, file.Code(m.NoGain))
	}
	o.tx.Set(blockKey(m.Block), encode(row))
	return true
}

// disown has the copies deleted that a move has made and that do not count.
func (o *operation) disown(m *command.DataMove) {
	if len(m.Block) != file.BlockIDBytes {
		return
	}
	row, ok := loadBlock(o.tx, m.Block)
	for _, n := range m.Now {
		if !slices.Contains(m.Was, n) && (!ok || !slices.Contains(row.Nodes, n)) {
			o.tx.Set(entryGarbageKey(dc.NodeID(n), m.Block), nil)
		}
	}
}

// AwaitsDeletion tells whether node has yet to delete a copy of a block that does not count any more.
// A piece can be named by its own id, or by its entry.
func AwaitsDeletion(rd storage.Reader, id []byte, node dc.NodeID) bool {
	_, ok := rd.Get(entryGarbageKey(node, id))
	return ok
}

// A Holding is where a block should be, and how many extents lie in it.
type Holding struct {
	file.Location
	Refs   int
	Coding BlockCoding
}

// Holdings lists up to limit blocks after one, in order of their ids; the zero id is before all.
func Holdings(rd storage.Reader, from file.BlockID, limit int) []Holding {
	p := key(kindBlock, 0)
	span := prefix(p)
	if !from.IsZero() {
		span = after(p, blockKey(from.Bytes()))
	}
	all := make([]Holding, 0, min(limit, 1024))
	for k, v := range rd.Scan(span) {
		if len(all) == limit {
			break
		}
		id, err := file.ParseBlockID(k[len(p):])
		if err != nil {
			panic(&storage.Fault{Err: err})
		}
		var row command.DataBlock
		decode("block", v, &row)
		all = append(all, holding(id, &row))
	}
	return all
}

// BlockCount counts the blocks that files reference.
func BlockCount(rd storage.Reader) (n int) {
	span := prefix(key(kindBlock, 0))
	span.KeysOnly = true
	for range rd.Scan(span) {
		n++
	}
	return n
}

// Held finds where a block should be; false if no file references it.
func Held(rd storage.Reader, id file.BlockID) (Holding, bool) {
	row, ok := loadBlock(rd, id.Bytes())
	if !ok {
		return Holding{}, false
	}
	return holding(id, row), true
}

func holding(id file.BlockID, row *command.DataBlock) Holding {
	l := file.Location{Block: id, Bytes: int(row.Size), Nodes: nodesOf(row), Layout: blockLayout(row)}
	return Holding{Location: l, Refs: int(row.Refs), Coding: blockCoding(row)}
}

func nodesOf(row *command.DataBlock) []dc.NodeID {
	return dc.ConvertIDs[dc.NodeID](row.GetNodes())
}
