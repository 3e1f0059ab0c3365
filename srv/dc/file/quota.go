package file

import (
	"encoding/binary"
	"slices"
)

// Limits of quotas (docs/design/quotas.md).
const (
	// MaxNestedQuotas is how many quotas hold in one directory. Those further in count nothing.
	MaxNestedQuotas = 16
	// MaxFileQuotas is towards how many quotas a file with several names counts.
	MaxFileQuotas = 256
)

// Quotas is a list of directories that have a quota. It is encoded as a string so that an [Attr] stays comparable.
type Quotas string

// NewQuotas encodes inode numbers.
func NewQuotas(dirs []uint64) Quotas {
	var b []byte
	for _, dir := range dirs {
		b = binary.BigEndian.AppendUint64(b, dir)
	}
	return Quotas(b)
}

// Dirs decodes the list.
func (q Quotas) Dirs() (dirs []Ino) {
	for b := range slices.Chunk([]byte(q), 8) {
		dirs = append(dirs, Ino(binary.BigEndian.Uint64(b)))
	}
	return dirs
}

// Has tells whether dir is in the list.
func (q Quotas) Has(dir Ino) bool { return slices.Contains(q.Dirs(), dir) }

// With returns the list followed by those of others that it lacks.
func (q Quotas) With(others Quotas) Quotas {
	for _, dir := range others.Dirs() {
		if !q.Has(dir) {
			q += NewQuotas([]uint64{uint64(dir)})
		}
	}
	return q
}

// An Amount is what a quota limits. Bytes leave out holes, and files are inodes of any type.
type Amount struct{ Bytes, Files int64 }

// Plus returns a+b.
func (a Amount) Plus(b Amount) Amount { return Amount{a.Bytes + b.Bytes, a.Files + b.Files} }

// Minus returns a-b, but no less than zero.
func (a Amount) Minus(b Amount) Amount {
	return Amount{max(a.Bytes-b.Bytes, 0), max(a.Files-b.Files, 0)}
}

// QuotaUsage is a directory's quota and what counts towards it.
type QuotaUsage struct {
	Limit Amount           // 0 is no limit
	Sum   Tally            // without the directory itself
	Slots map[uint16]Tally // the parts of Sum

	Counting bool // files have yet to be added or taken off, after a new quota or the move of a directory
	Removing bool // it includes a tree that is being removed
	Silent   bool // a group has not answered, so that its part is old or missing
}

// Used returns what counts towards the limit.
func (u QuotaUsage) Used() Amount { return Amount{u.Sum.Bytes, u.Sum.Files} }
