package reserve

import (
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// These are smaller on a node with a very small reserve.
const (
	WorkingBytes = 16 * dc.MiB // the ballast is released to keep this free
	FloorBytes   = 12 * dc.MiB
	LeastBytes   = 9 * dc.MiB // it holds one memtable
)

// OfNode is the default reserve of a node's own filesystem. Badger writes tables through memory maps, so a disk that
// fills up under a flush or a compaction kills the process. There must be room for those of all shards.
func OfNode(totalBytes int64) int64 { return max(totalBytes/100*5, min(512*dc.MiB, totalBytes/4)) }

// OfStore is what new blocks leave free on a further disk. It includes the headroom.
func OfStore(totalBytes int64) int64 { return totalBytes / 20 }

// Headroom is what new blocks leave free above a node's reserve, so that a disk full of blocks stops no group.
func Headroom(reserveBytes int64) int64 { return min(reserveBytes/4, dc.GiB) }

// Allowance tells how far r reaches into the headroom, and how far beyond a store's limit of its size.
func Allowance(r file.Reserve, headroomBytes, limitBytes int64) (intoHeadroom, beyondLimit int64) {
	eighth := headroomBytes / 8
	switch r {
	case file.RepairReserve:
		return eighth, min(eighth, limitBytes/8)
	case file.ShrinkReserve:
		return 3 * eighth, min(3*eighth, limitBytes)
	case file.DeleteReserve: // a disk's journal is no smaller in a small store
		return 7 * eighth, 7 * eighth
	}
	return 0, 0
}
