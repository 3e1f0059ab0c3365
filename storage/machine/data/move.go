package data

import (
	"bytes"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// A page of a slot that moves has so many rows, or little more than so many bytes.
const (
	movedRows  = 512
	movedBytes = 512 * dc.KiB
)

// Wrote is emitted for a command that wrote rows of a slot that is leaving, or relocated blocks meanwhile: they have to be sent again.
type Wrote struct{ Keys []string }

// Arrived is emitted when the group begins to serve a slot that another has had. Who has its files open is not known yet.
type Arrived struct{}

// A witness notes which rows of a slot are written.
type witness struct {
	storage.Tx
	share  Share
	slot   uint16
	blocks bool // and which block rows
	keys   []string
}

func (w *witness) Set(k, v []byte) { w.note(k); w.Tx.Set(k, v) }
func (w *witness) Delete(k []byte) { w.note(k); w.Tx.Delete(k) }

func (w *witness) note(k []byte) {
	if ino, ok := ownerOf(k); ok && w.share.SlotOf(ino) == w.slot || w.blocks && k[prefixBytes-1] == kindBlock {
		w.keys = append(w.keys, string(k))
	}
}

func (w *witness) tell() {
	if len(w.keys) > 0 {
		w.Emit(Wrote{w.keys})
	}
}

// leave takes a step of a slot's move (docs/design/files.md#moving-slots). An attempt has an epoch of its own, and its outcome the next, whichever it is.
func (o *operation) leave(c *command.DataLeave) (*command.DataResult, error) {
	if c.Step == command.DataLeave_STEP_BEGIN {
		return o.beginLeave(c)
	}
	l, slot := o.share.GetLeaving(), uint16(c.Slot)
	if l == nil || l.Slot != c.Slot || l.Epoch != c.Epoch {
		return nil, moveOver(c.Slot)
	}
	open := l.Step == command.DataLeave_STEP_BEGIN || l.Step == command.DataLeave_STEP_FREEZE
	switch {
	case c.Step == command.DataLeave_STEP_FREEZE && open:
	case c.Step == command.DataLeave_STEP_RELEASE && o.share.frozen() && !o.share.Lends(slot):
		o.share.setPlace(&command.DataPlace{Slot: l.Slot, Group: l.To, Epoch: l.Epoch + 1})
		o.share.Released++
	case c.Step == command.DataLeave_STEP_CANCEL && open:
		o.share.setPlace(&command.DataPlace{Slot: l.Slot, Group: o.share.Number, Epoch: l.Epoch + 1})
	case c.Step == command.DataLeave_STEP_END && !open:
		if !o.share.Has(slot) && o.clear(slot) {
			return &command.DataResult{More: true}, nil
		}
		o.share.Leaving = nil
	default:
		return nil, moveOver(c.Slot)
	}
	l.Step = c.Step
	o.putShare()
	return &command.DataResult{}, nil
}

func (o *operation) beginLeave(c *command.DataLeave) (*command.DataResult, error) {
	const op = "data move"
	switch {
	case !o.share.Knows(c.Slot):
		return nil, noSuchSlot(op, c.Slot)
	case c.To >= o.share.GetGroups() || c.To == o.share.Number:
		return nil, dc.Errorf(dc.Invalid, op, "", "data/%d is not among the other groups that files are spread over; see dcctl data spread", c.To)
	case !o.share.Has(uint16(c.Slot)):
		return nil, NotFree(file.FirstIno(uint16(c.Slot)))
	case o.share.Leaving != nil:
		return nil, dc.Errorf(dc.Busy, op, "", "data/%d is not done with slot %d", o.share.Number, o.share.Leaving.Slot)
	}
	epoch := o.share.place(uint16(c.Slot)).Epoch + 1
	o.share.setPlace(&command.DataPlace{Slot: c.Slot, Group: o.share.Number, Epoch: epoch})
	o.share.Leaving = &command.DataLeave{Step: c.Step, Slot: c.Slot, To: c.To, Epoch: epoch}
	o.putShare()
	return &command.DataResult{Epoch: epoch}, nil
}

func moveOver(slot uint32) error {
	return dc.Errorf(dc.Busy, "data move", "", "this attempt to move slot %d is over, or an earlier one is not", slot)
}

// Lends tells whether an inode of a slot is lent.
func (s Share) Lends(slot uint16) bool {
	return slices.ContainsFunc(s.GetLoans(), func(l *command.DataLoan) bool {
		return slices.ContainsFunc(l.Inos, func(ino uint64) bool { return s.SlotOf(file.Ino(ino)) == slot })
	})
}

// arrive takes a step for a slot that is coming. Whatever is late finds a greater epoch, and does nothing.
func (o *operation) arrive(c *command.DataArrive) (*command.DataResult, error) {
	slot, res := uint16(c.Slot), &command.DataResult{}
	if !o.share.Spread() {
		return nil, moveOver(c.Slot)
	}
	known := o.share.place(slot).Epoch
	switch c.Step {
	case command.DataArrive_STEP_ROWS:
		if l := o.share.Leaving; known > c.Epoch || o.share.Has(slot) || l != nil && l.Slot == c.Slot {
			return nil, moveOver(c.Slot)
		}
		if l := o.share.Leaving; l.GetStep() == command.DataLeave_STEP_BEGIN || o.share.frozen() { // two groups would overwrite each other's places of blocks
			return nil, dc.Errorf(dc.Busy, "data move", "", "data/%d is giving slot %d away; try again when that is done", o.share.Number, l.Slot)
		}
		if err := o.learnSplits(c.Splits); err != nil {
			return nil, err
		}
		o.share.setPlace(&command.DataPlace{Slot: c.Slot, Group: c.From, Epoch: c.Epoch})
		o.takeRows(c)
	case command.DataArrive_STEP_TAKE:
		if known != c.Epoch {
			return res, nil
		}
		o.share.setPlace(&command.DataPlace{Slot: c.Slot, Group: o.share.Number, Epoch: c.Epoch + 1})
		o.sealDelegations()
		o.tx.Emit(Arrived{})
	case command.DataArrive_STEP_DROP:
		if known > c.Epoch+1 || o.share.Has(slot) {
			return res, nil
		}
		o.share.setPlace(&command.DataPlace{Slot: c.Slot, Group: c.From, Epoch: c.Epoch + 1})
		res.More = o.clear(slot)
	}
	o.putShare()
	return res, nil
}

// learnSplits takes in the splits that another group knows. They must not change the slot of any stored row, which
// they could for a slot that has left and is still being deleted here.
func (o *operation) learnSplits(more file.Splits) error {
	before := o.share.splits()
	now := before.Merge(more)
	if l := o.share.Leaving; l != nil && !slices.Equal(before.Ranges(uint16(l.Slot)), now.Ranges(uint16(l.Slot))) {
		return dc.Errorf(dc.Busy, "data move", "", "data/%d is not done with slot %d", o.share.Number, l.Slot)
	}
	o.share.Splits = now
	return nil
}

// arrivedNodes returns the nodes of a block that the group knows, when a moving slot brings another list. After a
// split the group's own files may need the block, and only their list is sure to keep its copies. The replication
// manager drops what is surplus.
func (o *operation) arrivedNodes(own, brought []uint64) []uint64 {
	if len(o.share.splits()) == 0 {
		return brought
	}
	nodes := slices.Clone(brought)
	for _, n := range own {
		if !slices.Contains(nodes, n) {
			nodes = append(nodes, n)
		}
	}
	const inBackup = uint64(file.InBackup)
	if slices.Contains(own, inBackup) != slices.Contains(brought, inBackup) { // a restore is done with the block
		nodes = slices.DeleteFunc(nodes, func(n uint64) bool { return n == inBackup })
	}
	return nodes
}

func (o *operation) takeRows(c *command.DataArrive) {
	for _, b := range c.Blocks {
		if row, ok := loadBlock(o.tx, b.Block); ok && !slices.Equal(row.Nodes, b.Nodes) {
			nodes := o.arrivedNodes(row.Nodes, b.Nodes)
			emitPlaced(o.tx, b.Block, row.Nodes, nodes)
			row.Nodes = nodes
			o.tx.Set(blockKey(b.Block), encode(row))
		}
	}
	o.blocks.learn(c.Blocks)
	for _, r := range c.Rows {
		if ino, ok := ownerOf(r.Key); ok && uint32(o.share.SlotOf(ino)) == c.Slot {
			o.replaceRow(r)
		}
	}
	o.space().Seq = max(o.space().Seq, c.Seq)
	o.raiseFences(c.Fences)
}

func (o *operation) raiseFences(fences []*command.DataFence) {
	for _, f := range fences {
		o.tx.Fence(dc.Fence{Lock: f.Lock, Token: f.Token})
	}
}

// replaceRow writes a row of a slot that the group has not. Block rows and sums count all rows that a group stores, whosever they are.
func (o *operation) replaceRow(r *command.DataRow) {
	o.blocks.moved = true
	if kind := r.Key[prefixBytes-1]; kind == kindExtent || kind == kindInode || kind == kindVersion {
		if old, ok := o.tx.Get(r.Key); ok {
			o.countRow(r.Key, old, -1)
		}
		if !r.Deleted {
			o.countRow(r.Key, r.Value, 1)
		}
		if kind == kindVersion {
			raiseMaxTag(o.tx, tagIn(r.Key))
		}
	}
	writeRow(o.tx, r)
}

func (o *operation) countRow(k, v []byte, by int32) {
	if e, ok := extentIn(k, v); ok {
		o.blocks.countExtent(o.tx, e, by)
	}
	if k[prefixBytes-1] != kindInode {
		return
	}
	var in command.DataInode
	decode("inode", v, &in)
	if inoOf(&in) != file.Root {
		o.space().Inodes += int64(by)
	}
	o.space().Bytes += int64(by) * in.Allocated
}

// clear deletes a step's worth of the rows of a slot that the group has not, and tells whether there may be more.
func (o *operation) clear(slot uint16) (more bool) {
	var keys [][]byte
	for span := range slotSpans(o.share.splits(), slot) {
		span.KeysOnly = true
		for k := range o.tx.Scan(span) {
			if len(keys) == rowsPerStep {
				break
			}
			keys = append(keys, bytes.Clone(k))
		}
	}
	for _, k := range keys {
		o.replaceRow(&command.DataRow{Key: k, Deleted: true})
	}
	return len(keys) == rowsPerStep
}

// SlotKeys gives a page of the keys of a slot after one; none at the end.
func SlotKeys(rd storage.Reader, slot uint16, after string) (keys []string) {
	return slotKeys(rd, LoadShare(rd).splits(), slot, after)
}

func slotKeys(rd storage.Reader, splits file.Splits, slot uint16, after string) (keys []string) {
	for span := range slotSpans(splits, slot) {
		if span.KeysOnly = true; after >= string(span.End) {
			continue
		}
		span.Start = []byte(max(string(span.Start), after+"\x00"))
		for k := range rd.Scan(span) {
			if keys = append(keys, string(k)); len(keys) == movedRows {
				return keys
			}
		}
	}
	return keys
}

// Parcel reads the rows of the first n keys, as many as fit a command, for the group that their slot goes to.
func Parcel(rd storage.Reader, keys []string) (_ *command.DataArrive, n int) {
	p := &command.DataArrive{Step: command.DataArrive_STEP_ROWS, Seq: loadUsage(rd).Seq}
	locate := func(id []byte) {
		if row, ok := loadBlock(rd, id); ok {
			p.Blocks = append(p.Blocks, &command.DataLocation{Block: id, Size: row.Size, Nodes: row.Nodes})
		}
	}
	for size := 0; n < min(len(keys), movedRows) && size < movedBytes; n++ {
		k := []byte(keys[n])
		if k[prefixBytes-1] == kindBlock {
			locate(k[prefixBytes:])
			continue
		}
		v, ok := rd.Get(k)
		if e, is := extentIn(k, v); ok && is {
			locate(e.block)
		}
		p.Rows = append(p.Rows, &command.DataRow{Key: k, Value: v, Deleted: !ok})
		size += len(k) + len(v)
	}
	return p, n
}
