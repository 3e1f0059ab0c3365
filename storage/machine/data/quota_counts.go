package data

import (
	"bytes"
	"encoding/binary"
	"iter"
	"maps"
	"math"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// The numbers of DataInode.quotas and DataInode.recounting.
const quotasField, recountingField = 70, 71

// quotasUsedKey is that of a row which says that the group has, or once had, an inode in a quota.
func quotasUsedKey() []byte { return key(kindQuota, 0) }

func quotaKey(dir uint64, slot uint16) []byte {
	return binary.BigEndian.AppendUint16(inoKey(kindQuota, file.Ino(dir), 2), slot)
}

func quotaSlot(k []byte) uint16 { return binary.BigEndian.Uint16(k[prefixBytes+8:]) }

func loadQuotaCount(rd storage.Reader, k []byte) *command.DataQuotaCount {
	count := &command.DataQuotaCount{}
	if row, ok := rd.Get(k); ok {
		decode("quota", row, count)
	}
	return count
}

func putQuotaCount(tx storage.Tx, k []byte, count *command.DataQuotaCount) {
	if count.SizeVT() == 0 {
		tx.Delete(k)
	} else {
		tx.Set(k, encode(count))
	}
}

// QuotaCounts yields by slot what the group's rows add to a directory's quota, also for slots that the group has not.
func QuotaCounts(rd storage.Reader, dir file.Ino) iter.Seq2[uint16, *command.DataQuotaCount] {
	return func(yield func(uint16, *command.DataQuotaCount) bool) {
		for k, row := range rd.Scan(prefix(inoKey(kindQuota, dir, 0))) {
			count := &command.DataQuotaCount{}
			if decode("quota", row, count); !yield(quotaSlot(k), count) {
				return
			}
		}
	}
}

// ApparentBytes returns the sum of the sizes in a count, up to the largest int64.
func ApparentBytes(c *command.DataQuotaCount) int64 {
	if c.SizeHigh > (math.MaxInt64-c.SizeLow)>>32 {
		return math.MaxInt64
	}
	return c.SizeHigh<<32 + c.SizeLow
}

// countInode adds an inode row to the counts that it belongs to, or with a sign of -1 takes it off.
func countInode(row []byte, slot uint16, sign int64, countOf func(k []byte) *command.DataQuotaCount) {
	if !mentionsQuotas(row) {
		return
	}
	in := &command.DataInode{}
	decode("inode", row, in)
	for _, dir := range in.Recounting {
		countOf(quotaKey(dir, slot)).Recounting += sign
	}
	for _, q := range in.Quotas {
		c := countOf(quotaKey(q.Dir, slot))
		if in.Nlink == 0 {
			c.Bytes += sign * max(in.Allocated-in.QuotaReleased, 0)
			continue
		}
		c.Files, c.Bytes = c.Files+sign, c.Bytes+sign*in.Allocated
		c.SizeHigh, c.SizeLow = c.SizeHigh+sign*(in.Size>>32), c.SizeLow+sign*(in.Size&math.MaxUint32)
		if isDir(in) {
			c.Dirs += sign
		}
		if in.Parent == noParent {
			c.Removing += sign
		}
	}
}

// mentionsQuotas saves decoding the inodes that are in no quota.
func mentionsQuotas(row []byte) bool {
	for len(row) > 0 {
		field, _, n := protowire.ConsumeField(row)
		if n < 0 || field == quotasField || field == recountingField {
			return n > 0
		}
		row = row[n:]
	}
	return false
}

// A quotaTx keeps the counts of quotas equal to the sums over the group's inode rows, whichever command writes those.
type quotaTx struct {
	storage.Tx
	share       *Share                             // of the operation
	asked, used bool                               // whether quotasUsedKey has been looked for, and was found
	counts      map[string]*command.DataQuotaCount // by key, to be written by finish
}

func (t *quotaTx) Set(k, row []byte) { t.replace(k, row); t.Tx.Set(k, row) }
func (t *quotaTx) Delete(k []byte)   { t.replace(k, nil); t.Tx.Delete(k) }

func (t *quotaTx) replace(k, row []byte) {
	if k[prefixBytes-1] != kindInode {
		return
	}
	if !t.asked {
		_, t.used = t.Get(quotasUsedKey())
		t.asked = true
	}
	slot := t.share.SlotOf(inoIn(k))
	if t.used || t.counts != nil {
		old, _ := t.Get(k)
		countInode(old, slot, -1, t.count)
	}
	countInode(row, slot, 1, t.count)
}

func (t *quotaTx) count(k []byte) *command.DataQuotaCount {
	if t.counts == nil {
		t.counts = map[string]*command.DataQuotaCount{}
	}
	if t.counts[string(k)] == nil {
		t.counts[string(k)] = loadQuotaCount(t.Tx, k)
	}
	return t.counts[string(k)]
}

func (t *quotaTx) finish() {
	if t.counts == nil {
		return
	}
	if !t.used {
		t.Tx.Set(quotasUsedKey(), nil)
	}
	for _, k := range slices.Sorted(maps.Keys(t.counts)) {
		if old, _ := t.Get([]byte(k)); !bytes.Equal(old, encode(t.counts[k])) {
			putQuotaCount(t.Tx, []byte(k), t.counts[k])
		}
	}
}
