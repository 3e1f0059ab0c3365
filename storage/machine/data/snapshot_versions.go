package data

import (
	"bytes"
	"encoding/binary"
	"iter"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// Kept is emitted for an inode of which a command has kept versions for a snapshot. It may not be in that snapshot.
type Kept struct {
	Ino      file.Ino
	Snapshot file.SnapshotID
}

// A version is a row as it was before its first change after a snapshot (docs/design/snapshots.md#versions). A snapshot
// shows the first version whose tag is not below its id, or else the live row.
type version struct {
	row    []byte // the key
	tag    uint64
	exists bool
	value  []byte
}

// tagBytes end the key of a version: a zero, so that versions sort as their rows do, and the tag.
const tagBytes = 1 + 8

// versioned tells the rows that snapshots show, by their key or a prefix that has the inode.
func versioned(k []byte) bool {
	switch k[prefixBytes-1] {
	case kindExtent, kindDentry, kindInode, kindLink, kindXattr:
		return len(k) >= prefixBytes+8
	}
	return false
}

// versionPrefix begins the keys of the versions of all rows that begin with k. The inode comes before the kind.
func versionPrefix(k []byte) []byte {
	p := append(inoKey(kindVersion, inoIn(k), len(k)), k[prefixBytes-1])
	return append(p, k[prefixBytes+8:]...)
}

func versionKey(row []byte, tag uint64) []byte {
	return binary.BigEndian.AppendUint64(append(versionPrefix(row), 0), tag)
}

func (v version) key() []byte { return versionKey(v.row, v.tag) }
func (v version) kind() byte  { return v.row[prefixBytes-1] }

// put stores an empty value for a row that did not exist, and otherwise a 1 before the row's.
func (v version) put(tx storage.Tx) {
	var value []byte
	if v.exists {
		value = append([]byte{1}, v.value...)
	}
	tx.Set(v.key(), value)
	raiseMaxTag(tx, v.tag)
}

func tagIn(k []byte) uint64 { return binary.BigEndian.Uint64(k[len(k)-8:]) }

func maxTag(rd storage.Reader) uint64 {
	if b, ok := rd.Get(key(kindMaxTag, 0)); ok {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

func raiseMaxTag(tx storage.Tx, tag uint64) {
	if tag > maxTag(tx) {
		tx.Set(key(kindMaxTag, 0), binary.BigEndian.AppendUint64(nil, tag))
	}
}

// loadVersion copies its arguments.
func loadVersion(k, value []byte) version {
	kind, rest := k[prefixBytes+8], k[prefixBytes+9:len(k)-tagBytes]
	v := version{row: append(inoKey(kind, inoIn(k), len(rest)), rest...), tag: tagIn(k)}
	if v.exists = len(value) > 0; v.exists {
		v.value = bytes.Clone(value[1:])
	}
	return v
}

// versionsFrom yields the versions of a row from a tag on.
func versionsFrom(rd storage.Reader, row []byte, tag uint64) iter.Seq[version] {
	return func(yield func(version) bool) {
		span := storage.Span{Start: versionKey(row, tag), End: append(versionPrefix(row), 1)}
		for k, value := range rd.Scan(span) {
			if len(k) == len(span.Start) && !yield(loadVersion(k, value)) {
				return
			}
		}
	}
}

// firstVersion gives the first of those.
func firstVersion(rd storage.Reader, row []byte, tag uint64) (version, bool) {
	k := versionKey(row, tag)
	if value, ok := rd.Get(k); ok {
		return loadVersion(k, value), true
	}
	if maxTag(rd) <= tag { // the usual case for a change, which thus needs no scan
		return version{}, false
	}
	for v := range versionsFrom(rd, row, tag) {
		return v, true
	}
	return version{}, false
}

// extentIn gives the extent that a stored row is, or is a version of. Either counts as a reference to its block.
// An inline extent has none, and is left out.
func extentIn(k, value []byte) (e extent, ok bool) {
	switch kind := k[prefixBytes-1]; {
	case kind == kindExtent:
		e = loadExtent(k, value)
		return e, !e.isInline()
	case kind == kindVersion && k[prefixBytes+8] == kindExtent && len(value) > 0:
		v := loadVersion(k, value)
		e = loadExtent(v.row, v.value)
		return e, !e.isInline()
	}
	return extent{}, false
}

// keptExtents yields the extents of all versions, by inode.
func keptExtents(rd storage.Reader) iter.Seq2[file.Ino, extent] {
	return func(yield func(file.Ino, extent) bool) {
		for k, value := range rd.Scan(prefix(key(kindVersion, 0))) {
			if e, ok := extentIn(k, value); ok && !yield(inoIn(k), e) {
				return
			}
		}
	}
}

// KeptBytesIn is [BytesIn] for the extents that only snapshots show.
func KeptBytesIn(rd storage.Reader, blocks map[file.BlockID]bool) iter.Seq2[file.Ino, int64] {
	return func(yield func(file.Ino, int64) bool) {
		for ino, e := range keptExtents(rd) {
			if blocks[e.blockID()] && !yield(ino, e.len) {
				return
			}
		}
	}
}

// A versioningTx keeps a version of each row before it changes, unless the snapshot already has one or cannot show it.
type versioningTx struct {
	storage.Tx
	o        *operation
	snapshot *command.DataSnapshot // the newest at the moment of the change
	shown    map[file.Ino]bool     // whether the snapshot may have the inode
	told     file.Ino              // of the last Kept
}

// versioning gives the transaction in which c runs.
func (o *operation) versioning(c *command.DataCommand) storage.Tx {
	var newest *command.DataSnapshot
	switch op := c.Op.(type) {
	case *command.DataCommand_Leave, *command.DataCommand_Arrive: // they move rows, and change none
	case *command.DataCommand_Settle: // the moment of the change was that of its decision
		newest = newestAt(o.tx, op.Settle.SnapshotRevision)
	default:
		_, newest = listHead(o.tx)
	}
	if newest == nil {
		return o.tx
	}
	return &versioningTx{Tx: o.tx, o: o, snapshot: newest, shown: map[file.Ino]bool{}}
}

func (t *versioningTx) Set(k, value []byte) {
	if t.concerns(k) {
		if _, kept := firstVersion(t.Tx, k, t.snapshot.Id); !kept {
			t.keep(k)
		}
	}
	t.Tx.Set(k, value)
}

func (t *versioningTx) Delete(k []byte) {
	if t.concerns(k) {
		if v, kept := firstVersion(t.Tx, k, t.snapshot.Id); !kept {
			t.keep(k)
		} else if !v.exists {
			if _, later := firstVersion(t.Tx, k, v.tag+1); !later { // a temporary file leaves nothing behind
				t.Tx.Delete(v.key())
			}
		}
	}
	t.Tx.Delete(k)
}

// concerns tells whether a row may need a version here. Those of a borrowed inode are kept by its own group.
func (t *versioningTx) concerns(k []byte) bool {
	if !versioned(k) || madeAfter(inoIn(k), t.snapshot) || t.o.draft != nil && t.o.draft.loanOf(k) != nil {
		return false
	}
	if k[prefixBytes-1] == kindInode {
		return true
	}
	shown, known := t.shown[inoIn(k)]
	if !known {
		v, kept := firstVersion(t.Tx, inodeKey(inoIn(k)), t.snapshot.Id)
		shown = !kept || v.exists
		t.shown[inoIn(k)] = shown
	}
	return shown
}

func (t *versioningTx) keep(k []byte) {
	v := version{row: k, tag: t.snapshot.Id}
	switch v.value, v.exists = t.Get(k); {
	case v.exists && v.kind() == kindExtent:
		t.o.blocks.countExtent(t.Tx, loadExtent(k, v.value), 1)
	case !v.exists && v.kind() == kindInode && inoIn(k) == file.Root: // it has no row until its first change
		root, _ := loadInode(t.Tx, file.Root)
		v.value, v.exists = encode(root), true
	}
	if v.put(t.Tx); t.told != inoIn(k) {
		t.told = inoIn(k)
		t.Emit(Kept{t.told, file.SnapshotID(v.tag)})
	}
}
