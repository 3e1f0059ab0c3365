package data

import (
	"cmp"
	"time"

	"missingos/storage"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
)

// A BlockCoding is what a block's row says about erasure coding (docs/design/erasure.md).
type BlockCoding struct {
	// Asked has the code with the most parity, and the highest age, that any extent in the block asks for.
	Asked file.Coding
	// Shared tells that some extents ask for no code.
	Shared bool
	// NoGain tells that the pieces were found to take more space than the compressed copies.
	NoGain bool
	// DueMs is when the block is old enough, by the log's clock.
	DueMs int64
}

// CodingChanged is emitted for a new block whose extents ask for a code, and when they ask for something else.
type CodingChanged struct {
	Block file.BlockID
	Bytes int
	Wait  time.Duration // until the block is old enough
}

func codingOf(in *command.DataInode) file.Coding { return file.Coding(in.Layout.GetCoding()) }

func blockCoding(row *command.DataBlock) BlockCoding {
	var code file.Code
	var after time.Duration
	others := int32(row.Refs)
	for _, counted := range row.Layouts {
		asked := file.Coding(counted.Coding)
		if asked == 0 {
			continue
		}
		if c := asked.Code(); cmp.Or(c.Parity()-code.Parity(), code.Data()-c.Data()) > 0 {
			code = c
		}
		after, others = max(after, asked.After()), others-counted.Refs
	}
	if code == 0 {
		return BlockCoding{}
	}
	return BlockCoding{
		Asked: file.NewCoding(code, after), Shared: others != 0, NoGain: row.NoGain == noGainMark(row, code),
		DueMs: row.WrittenMs + after.Milliseconds(),
	}
}

// noGainMark names what was compared, so that the finding ends with a change of the code or the layout.
func noGainMark(row *command.DataBlock, code file.Code) uint32 {
	return uint32(blockLayout(row))<<8 | uint32(code)
}

// dateBlock gives a block that was written before it had a code the time of its file's last change.
func (o *operation) dateBlock(in *command.DataInode, e extent) {
	if r := o.blocks.rows[string(e.block)]; r != nil && r.stored && e.coding != 0 && r.row.WrittenMs == 0 {
		r.row.WrittenMs = max(min(time.Duration(in.Mtime).Milliseconds(), o.tx.Clock()), 1)
	}
}

// updateCoding comes before a row is stored.
func (r *blockRow) updateCoding(tx storage.Tx, id string) {
	if r.row.WrittenMs == 0 && blockCoding(r.row).Asked != 0 {
		r.row.WrittenMs = tx.Clock()
	}
	now := blockCoding(r.row)
	block, err := file.ParseBlockID([]byte(id))
	if now == r.coding || err != nil {
		return
	}
	e := CodingChanged{Block: block, Bytes: int(r.row.Size)}
	if !file.Coded(nodesOf(r.row)) {
		e.Wait = time.Duration(max(now.DueMs-tx.Clock(), 0)) * time.Millisecond
	}
	tx.Emit(e)
}

// entryGarbageKey is the key that orders the deletion of what an entry in a block's row stands for.
func entryGarbageKey(entry dc.NodeID, id []byte) []byte {
	h := file.HolderOf(entry)
	if block, err := file.ParseBlockID(id); err == nil && h.Code != 0 {
		id = h.Record(block).Bytes()
	}
	return garbageKey(h.Node, id)
}
