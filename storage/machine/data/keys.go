package data

import (
	"bytes"
	"encoding/binary"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
)

// Row kinds, the third byte of every key.
const (
	kindInline  = 'A' // inode, offset -> nothing; only while the extent there is inline
	kindBlock   = 'B' // block id -> DataBlock
	kindExtent  = 'C' // inode, offset -> DataExtent
	kindDentry  = 'D' // directory, name -> DataDentry
	kindTimed   = 'E' // directory -> nothing; only while it has a schedule of snapshots
	kindLayout  = 'F' // inode -> DataRelayoutProgress, until its entries or extents have its layout
	kindGarbage = 'G' // node, block id -> time of deletion
	kindHolders = 'H' // -> DataDelegations; only while there are any
	kindInode   = 'I' // inode -> DataInode
	kindUse     = 'J' // -> whether the cluster has used a trash; absent while the group does not know
	kindEpoch   = 'K' // -> DataLocks
	kindLink    = 'L' // inode, directory, name -> nothing; only while an inode has several names
	kindPlanner = 'N' // -> "on" or "off"; without it the planner is off
	kindMaxTag  = 'O' // -> the highest tag of a version that the group has ever stored
	kindOrphan  = 'P' // inode -> time it lost its last name
	kindQuota   = 'Q' // directory, slot -> DataQuotaCount; alone -> nothing, once there has been one
	kindRemoval = 'R' // top of a tree without a name -> DataRemoval
	kindSession = 'S' // session -> DataLockSession
	kindDecided = 'T' // loan -> DataSettle, until its lender has it
	kindShare   = 'M' // -> DataShare; only where there are several groups
	kindUsage   = 'U' // -> DataUsage
	kindVersion = 'V' // inode, kind, rest of a row's key, 0, snapshot -> that row as it was
	kindCatalog = 'W' // -> DataCatalog; root, name -> DataSnapshot; only in data/0
	kindListed  = 'Y' // -> head of the DataSnapshotList; id -> DataSnapshot
	kindXattr   = 'X' // inode, name -> value
	kindTrash   = 'Z' // trash -> nothing
)

const prefixBytes = 3

// key begins a key: two zeros and the kind. A slot is a few ranges of inode numbers, and thus of each kind.
func key(kind byte, size int) []byte {
	return append(make([]byte, 0, prefixBytes+size), 0, 0, kind)
}

func inoKey(kind byte, ino file.Ino, size int) []byte {
	return binary.BigEndian.AppendUint64(key(kind, 8+size), uint64(ino))
}

func inodeKey(ino file.Ino) []byte   { return inoKey(kindInode, ino, 0) }
func orphanKey(ino file.Ino) []byte  { return inoKey(kindOrphan, ino, 0) }
func removalKey(ino file.Ino) []byte { return inoKey(kindRemoval, ino, 0) }
func epochKey() []byte               { return key(kindEpoch, 0) }
func usageKey() []byte               { return key(kindUsage, 0) }

func shareKey() []byte   { return key(kindShare, 0) }
func plannerKey() []byte { return key(kindPlanner, 0) }

func delegationsKey() []byte { return key(kindHolders, 0) }

func decidedKey(loan uint64) []byte { return binary.BigEndian.AppendUint64(key(kindDecided, 8), loan) }

// inodeKinds are the kinds of rows that belong to an inode, in their order.
var inodeKinds = []byte{
	kindInline, kindExtent, kindDentry, kindTimed, kindLayout, kindInode, kindLink, kindOrphan,
	kindRemoval, kindVersion, kindXattr, kindTrash,
}

// ownerOf gives the inode that a key, or all keys that begin so, belong to.
func ownerOf(k []byte) (_ file.Ino, ok bool) {
	if len(k) < prefixBytes+8 || bytes.IndexByte(inodeKinds, k[prefixBytes-1]) < 0 {
		return 0, false
	}
	return inoIn(k), true
}

// rangeSpan selects the rows of a kind that belong to a range of inodes.
func rangeSpan(kind byte, r file.InoRange) storage.Span {
	return storage.Span{Start: inoKey(kind, r.From, 0), End: inoKey(kind, r.To, 0)}
}

func dentryKey(dir file.Ino, name []byte) []byte {
	return append(inoKey(kindDentry, dir, len(name)), name...)
}

func xattrKey(ino file.Ino, name []byte) []byte {
	return append(inoKey(kindXattr, ino, len(name)), name...)
}

func linkKey(ino, dir file.Ino, name []byte) []byte {
	k := binary.BigEndian.AppendUint64(inoKey(kindLink, ino, 8+len(name)), uint64(dir))
	return append(k, name...)
}

func extentKey(ino file.Ino, off int64) []byte {
	return binary.BigEndian.AppendUint64(inoKey(kindExtent, ino, 8), uint64(off))
}

func extentOffset(k []byte) int64 { return int64(binary.BigEndian.Uint64(k[prefixBytes+8:])) }

func blockKey(id []byte) []byte {
	return append(key(kindBlock, len(id)), id...)
}

func garbageKey(node dc.NodeID, id []byte) []byte {
	k := binary.BigEndian.AppendUint64(key(kindGarbage, 8+len(id)), uint64(node))
	return append(k, id...)
}

// afterPrefix is the smallest key above all keys that start with p.
func afterPrefix(p []byte) []byte {
	end := bytes.Clone(p)
	for i := len(end) - 1; i >= 0; i-- {
		if end[i]++; end[i] != 0 {
			return end[:i+1]
		}
	}
	return nil
}

func prefix(p []byte) storage.Span { return storage.Span{Start: p, End: afterPrefix(p)} }

// after selects the keys under p that are greater than k, which has prefix p (or is p itself for all).
func after(p, k []byte) storage.Span {
	return storage.Span{Start: append(bytes.Clone(k), 0), End: afterPrefix(p)}
}
