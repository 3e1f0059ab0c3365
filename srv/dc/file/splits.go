package file

import (
	"cmp"
	"encoding/binary"
	"iter"
	"slices"
	"sort"
)

// MaxSlots bounds the numbers of slots. Those from [Slots] on are made by splits.
const MaxSlots = 1 << 16

// usedSeqBits is how many of an inode number's SeqBits the sequence really has. The five above them are the upper bits
// of the slot, which are zero unless a split has made it. Mounts use the last one for the files of snapshots.
const usedSeqBits = 46

// MaxDelegatedSeq is the sequence number from which a group gives no delegations. Each takes MaxDelegated numbers.
// That allows about a billion delegations, after which changes are committed at once, and leaves four trillion
// numbers for files.
const MaxDelegatedSeq = 1<<usedSeqBits - 1<<42

// Seq returns the sequence number of i, which grows with each inode that a group creates.
func (i Ino) Seq() uint64 { return uint64(i) & (1<<usedSeqBits - 1) }

// FirstIno returns the number in a slot whose sequence is 0. No file has it, and no split takes it from the slot.
func FirstIno(slot uint16) Ino { return Ino(slot%Slots)<<SeqBits | Ino(slot/Slots)<<usedSeqBits }

// MayShareSlot is false if no splits can put two inodes in one slot.
func MayShareSlot(a, b Ino) bool { return a.Slot() == b.Slot() || max(a.Slot(), b.Slot()) >= Slots }

// Weight estimates the metadata of some files, in inodes. The extents and block rows of 16 MiB count as one.
func Weight(inodes, sizeBytes int64) int64 { return inodes + sizeBytes>>24 }

// An InoRange is the inode numbers [From, To).
type InoRange struct{ From, To Ino }

// A Split has made Slot, and given it a range of inodes that belonged to Parent. Only To changes later, and only grows.
type Split struct {
	Parent, Slot uint16
	InoRange
}

// Splits is what somebody knows of splits (docs/design/files.md#splitting-slots). It is never changed in place.
// Every request looks into it, so it stays encoded: records of a fixed size, sorted by Parent and From.
type Splits []byte

const splitBytes = 20

func (s Splits) at(i int) Split {
	b, order := s[i*splitBytes:], binary.BigEndian
	return Split{order.Uint16(b), order.Uint16(b[2:]), InoRange{Ino(order.Uint64(b[4:])), Ino(order.Uint64(b[12:]))}}
}

func compareSplits(a, b Split) int {
	return cmp.Or(cmp.Compare(a.Parent, b.Parent), cmp.Compare(a.From, b.From))
}

// NewSplits encodes splits. Of two that begin at the same place it keeps the longer.
func NewSplits(all ...Split) (s Splits) {
	all = slices.SortedFunc(slices.Values(all), func(a, b Split) int {
		return cmp.Or(compareSplits(a, b), cmp.Compare(b.To, a.To))
	})
	order := binary.BigEndian
	for _, x := range slices.CompactFunc(all, func(a, b Split) bool { return compareSplits(a, b) == 0 }) {
		s = order.AppendUint16(order.AppendUint16(s, x.Parent), x.Slot)
		s = order.AppendUint64(order.AppendUint64(s, uint64(x.From)), uint64(x.To))
	}
	return s
}

// All yields the splits in their order.
func (s Splits) All() iter.Seq[Split] {
	return func(yield func(Split) bool) {
		for i := range len(s) / splitBytes {
			if !yield(s.at(i)) {
				return
			}
		}
	}
}

// Merge returns what s and other know together.
func (s Splits) Merge(other Splits) Splits {
	if len(other) == 0 || slices.Equal(s, other) {
		return s
	}
	return NewSplits(slices.AppendSeq(slices.Collect(s.All()), other.All())...)
}

// Find returns the split that has made a slot.
func (s Splits) Find(slot uint16) (Split, bool) {
	for x := range s.All() {
		if x.Slot == slot {
			return x, true
		}
	}
	return Split{}, false
}

// Knows tells whether a slot has always existed, or has been made by one of the splits.
func (s Splits) Knows(slot uint16) bool {
	_, made := s.Find(slot)
	return slot < Slots || made
}

// SlotOf returns the slot that an inode belongs to. If s lacks a split, that is a slot which the inode has left, and
// whose group knows of the split.
func (s Splits) SlotOf(ino Ino) uint16 {
	slot, count := ino.Slot(), len(s)/splitBytes
	for range count {
		sought := Split{Parent: slot, InoRange: InoRange{From: ino}}
		i := sort.Search(count, func(i int) bool { return compareSplits(s.at(i), sought) > 0 }) - 1
		if i < 0 || s.at(i).Parent != slot || ino >= s.at(i).To {
			break
		}
		slot = s.at(i).Slot
	}
	return slot
}

// Ranges returns the inode numbers that belong to a slot, in ascending order.
func (s Splits) Ranges(slot uint16) (ranges []InoRange) {
	whole := []InoRange{{FirstIno(slot), FirstIno(slot) + 1<<usedSeqBits}}
	if made, ok := s.Find(slot); ok {
		whole = append(whole, made.InoRange)
	}
	for _, r := range whole {
		for x := range s.All() {
			if x.Parent == slot && r.From <= x.From && x.From < r.To {
				ranges = append(ranges, InoRange{r.From, x.From})
				r.From = x.To
			}
		}
		ranges = append(ranges, r)
	}
	slices.SortFunc(ranges, func(a, b InoRange) int { return cmp.Compare(a.From, b.From) })
	return slices.DeleteFunc(ranges, func(r InoRange) bool { return r.From >= r.To })
}
