package writes

import (
	"os"
	"slices"
	"sort"

	"missingos/srv/dc"
)

// A Run is written data at an offset.
type Run struct {
	Off   int64
	Data  []byte
	Early Upload // nil unless it has been offered by SendEarly
}

// An Upload is a run that is being stored before a commit asks for it.
type Upload interface {
	// GiveUp says that no commit will ask for it any more. It does not block.
	GiveUp()
}

// givenUp keeps a run that has changed from being sent early again.
type givenUp struct{}

func (givenUp) GiveUp() {}

// End is the offset after the run.
func (r Run) End() int64 { return r.Off + int64(len(r.Data)) }

// giveUp tells whether the run had an upload, which may still be reading it.
func (r *Run) giveUp() bool {
	if r.Early == nil || r.Early == (givenUp{}) {
		return false
	}
	r.Early.GiveUp()
	r.Early = givenUp{}
	return true
}

// A buffer has runs by offset that do not overlap. They may touch, since they are not joined beyond a block's length.
type buffer struct {
	runs  []Run
	bytes int64

	scattered bool // a write began before the end of an earlier one
}

func (b *buffer) empty() bool { return len(b.runs) == 0 }

// end is the offset after the last byte, or 0.
func (b *buffer) end() int64 {
	if b.empty() {
		return 0
	}
	return b.runs[len(b.runs)-1].End()
}

// write copies p to off, over what is there.
func (b *buffer) write(off int64, p []byte) {
	if last := len(b.runs) - 1; last >= 0 && b.runs[last].End() <= off {
		b.extend(last, off, p) // in order: the common case
		return
	}
	b.scattered = !b.empty()
	end := off + int64(len(p))
	i := b.firstAfter(off)
	for len(p) > 0 && i < len(b.runs) && b.runs[i].Off < end {
		r := b.runs[i]
		if gap := r.Off - off; gap > 0 { // before the run
			n := min(gap, int64(len(p)))
			b.insert(i, off, p[:n])
			p, off = p[n:], off+n
			i++
			continue
		}
		n := copy(b.own(i)[off-r.Off:], p)
		p, off = p[n:], off+int64(n)
		i++
	}
	if len(p) == 0 {
		return
	}
	if i > 0 && b.runs[i-1].End() == off && i == len(b.runs) {
		b.extend(i-1, off, p)
		return
	}
	b.insert(i, off, p)
}

// own gives the data of run i to be changed: a copy, if it has been sent.
func (b *buffer) own(i int) []byte {
	r := &b.runs[i]
	if r.giveUp() {
		r.Data = slices.Clone(r.Data)
	}
	return r.Data
}

// extend adds p at off, which is not before the end of run i, the last.
func (b *buffer) extend(i int, off int64, p []byte) {
	b.bytes += int64(len(p))
	if r := &b.runs[i]; r.End() == off && len(r.Data) < dc.MaxBlockBytes {
		n := min(len(p), dc.MaxBlockBytes-len(r.Data))
		if need := len(r.Data) + n; need > cap(r.Data) {
			grown := make([]byte, len(r.Data), min(max(need, 2*cap(r.Data)), dc.MaxBlockBytes))
			copy(grown, r.Data)
			r.Data = grown
		}
		r.Data = append(r.Data, p[:n]...)
		p, off = p[n:], off+int64(n)
	}
	for len(p) > 0 {
		n := min(len(p), dc.MaxBlockBytes)
		room := n
		if last := b.runs[len(b.runs)-1]; last.End() == off { // who has filled one block will fill the next
			room = dc.MaxBlockBytes
		}
		b.runs = append(b.runs, Run{Off: off, Data: append(make([]byte, 0, room), p[:n]...)})
		p, off = p[n:], off+int64(n)
	}
}

func (b *buffer) insert(i int, off int64, p []byte) {
	b.bytes += int64(len(p))
	b.runs = slices.Insert(b.runs, i, Run{Off: off, Data: slices.Clone(p)})
}

// absorb takes all of later, which was written after what b holds. Data that b had stays as it is, because uploads may
// still be reading it: where the two meet, b gets copies.
func (b *buffer) absorb(later *buffer) {
	switch {
	case later.empty():
	case b.empty():
		*b = *later
	default:
		for i := range b.runs {
			b.runs[i].giveUp()
			b.runs[i].Data = slices.Clone(b.runs[i].Data)
		}
		for _, r := range later.runs {
			r.giveUp()
			b.write(r.Off, r.Data)
		}
	}
	*later = buffer{}
}

// takeWholePages is absorb, except for a partial last page if later was written from front to back. The next commit of
// a stream then begins a page, and so need not be synced first.
func (b *buffer) takeWholePages(later *buffer) {
	var rest buffer
	if !later.empty() && !later.scattered {
		r := &later.runs[len(later.runs)-1]
		partial := r.End() % int64(os.Getpagesize())
		if keep := int64(len(r.Data)) - partial; r.Early == nil && keep >= 0 && partial > 0 {
			rest.write(r.Off+keep, r.Data[keep:])
			r.Data, later.bytes = r.Data[:keep], later.bytes-rest.bytes
			if keep == 0 {
				later.runs = later.runs[:len(later.runs)-1]
			}
		}
	}
	b.absorb(later)
	*later = rest
}

func (b *buffer) removeFirst(runs int) {
	for _, r := range b.runs[:runs] {
		r.giveUp()
		b.bytes -= int64(len(r.Data))
	}
	if b.runs = b.runs[runs:]; b.empty() {
		*b = buffer{}
	}
}

// firstAfter gives the index of the first run that ends after off.
func (b *buffer) firstAfter(off int64) int {
	return sort.Search(len(b.runs), func(i int) bool { return b.runs[i].End() > off })
}

// cut appends a copy of what b holds of [off, end) to runs.
func (b *buffer) cut(runs []Run, off, end int64) []Run {
	for _, r := range b.runs[b.firstAfter(off):] {
		from, to := max(off, r.Off), min(end, r.End())
		if from >= to {
			break
		}
		runs = append(runs, Run{Off: from, Data: slices.Clone(r.Data[from-r.Off : to-r.Off])})
	}
	return runs
}
