package edits

import (
	"encoding/binary"
	"slices"

	"missingos/srv/dc"
)

// maxRuns is how many runs a log keeps. The oldest goes first.
const maxRuns = 16

// A Log is the encoded record: as uvarints, the revision of the last write and the fields of each run. It is void once
// the value has another revision.
type Log string

// A Version is the revision and size of a value.
type Version struct {
	Revision dc.Revision
	Size     uint64
}

// A run is consecutive writes of one kind.
type run struct {
	after          dc.Revision // the value's revision before the first
	kind           kind
	offset, length uint64
}

type kind uint64

const (
	appends    kind = iota
	extensions      // writes at an offset that was the end of the value
	overwrites      // writes of one and the same range
)

// Append returns the log after length bytes have been appended to old, which gave it a revision.
func (l Log) Append(old Version, length int, revision dc.Revision) Log {
	return l.add(run{old.Revision, appends, old.Size, uint64(length)}, revision)
}

// Patch is [Log.Append] for a write at an offset.
func (l Log) Patch(old Version, offset uint64, length int, revision dc.Revision) Log {
	r := run{old.Revision, overwrites, offset, uint64(length)}
	if offset == old.Size {
		r.kind = extensions
	}
	return l.add(r, revision)
}

func (l Log) add(r run, revision dc.Revision) Log {
	runs := l.runs(r.after)
	if len(runs) == 0 || !runs[len(runs)-1].join(r) {
		runs = append(runs[max(0, len(runs)-maxRuns+1):], r)
	}
	b := binary.AppendUvarint(nil, uint64(revision))
	for _, r := range runs {
		for _, n := range [...]uint64{uint64(r.after), uint64(r.kind), r.offset, r.length} {
			b = binary.AppendUvarint(b, n)
		}
	}
	return Log(b)
}

// join makes next a part of r, if it can be.
func (r *run) join(next run) bool {
	if r.kind != next.kind {
		return false
	}
	if r.kind == overwrites {
		return r.offset == next.offset && r.length == next.length
	}
	r.length += next.length
	return true
}

// runs decodes the log of a value that is at a revision. A void or malformed one has none.
func (l Log) runs(at dc.Revision) (runs []run) {
	var numbers []uint64
	for b := []byte(l); len(b) > 0; {
		n, size := binary.Uvarint(b)
		if size <= 0 {
			return nil
		}
		numbers, b = append(numbers, n), b[size:]
	}
	if len(numbers)%4 != 1 || dc.Revision(numbers[0]) != at {
		return nil
	}
	for n := range slices.Chunk(numbers[1:], 4) {
		runs = append(runs, run{dc.Revision(n[0]), kind(n[1]), n[2], n[3]})
	}
	return runs
}

// Since returns what value, which is at a revision, would be if it had been emptied at the earlier version old. ok is
// false if the log cannot tell, or if it has writes other than appends and onlyAppends is set.
func (l Log) Since(old Version, value []byte, at dc.Revision, onlyAppends bool) (rest []byte, ok bool) {
	runs := l.runs(at)
	if len(runs) == 0 || old.Revision < runs[0].after || old.Revision >= at {
		return nil, false
	}
	for len(runs) > 1 && runs[1].after <= old.Revision {
		runs = runs[1:]
	}
	size := uint64(len(value))
	appended := size // the offset of the first appended byte
	for i, r := range runs {
		from, to := r.offset, r.offset+r.length
		if i == 0 && r.kind != overwrites { // old may be in the middle of the run
			from = old.Size
		}
		switch {
		case from > to || to > size:
			return nil, false
		case r.kind == appends:
			rest, appended = append(rest, value[from:to]...), min(appended, from)
		case onlyAppends, r.kind == overwrites && to > appended: // what was appended there is no longer known
			return nil, false
		default:
			rest = append(rest, make([]byte, max(0, int(to)-len(rest)))...)
			copy(rest[from:], value[from:to])
		}
	}
	return rest, true
}
