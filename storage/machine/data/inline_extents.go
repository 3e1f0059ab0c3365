package data

import (
	"encoding/binary"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
)

// An inline extent has its bytes in its row (docs/design/blocks.md#inline-extents). Its block id and offset identify
// those bytes as any extent's do, but the block has no row and no nodes. A row of kindInline lists it for the leader.

// inlinePageBytes of inline extents end a page of [Extents].
const inlinePageBytes = 256 * dc.KiB

func (e extent) isInline() bool { return len(e.inline) > 0 }

func inlineKey(ino file.Ino, off int64) []byte {
	return binary.BigEndian.AppendUint64(inoKey(kindInline, ino, 8), uint64(off))
}

func extentAt(rd storage.Reader, ino file.Ino, off int64) (_ extent, ok bool) {
	k := extentKey(ino, off)
	if row, ok := rd.Get(k); ok {
		return loadExtent(k, row), true
	}
	return extent{}, false
}

// HasInline tells whether a file has inline extents.
func HasInline(rd storage.Reader, ino file.Ino) bool {
	for range rd.Scan(storage.Span{Start: inlineKey(ino, 0), End: inlineKey(ino, maxOffset), KeysOnly: true}) {
		return true
	}
	return false
}

// NextInline returns the inline extents of one file that follow an inode and an offset, as many as fit a block. They
// need not be neighbours. The inode is 0 if there are none.
func NextInline(rd storage.Reader, from file.Ino, fromOff int64) (ino file.Ino, s Stretch) {
	span := storage.Span{Start: inlineKey(from, fromOff), End: afterPrefix(key(kindInline, 0)), KeysOnly: true}
	for k := range rd.Scan(span) {
		if ino != 0 && ino != inoIn(k) {
			break
		}
		e, _ := extentAt(rd, inoIn(k), extentOffset(k))
		if !e.isInline() { // a slot that moves has only some of its rows
			continue
		}
		if s.Bytes+e.len > dc.MaxBlockBytes || len(s.Extents) == rowsPerStep {
			break
		}
		if n := len(s.Extents); n > 0 && s.Extents[n-1].End() == e.off {
			s.Joints++
		}
		ino, s.Extents, s.Bytes, s.Layout = inoIn(k), append(s.Extents, e.on(nil)), s.Bytes+e.len, e.layout
	}
	return ino, s
}
