package twins

import (
	"iter"
	"maps"
	"os"
	"slices"
	"sync"

	"missingos/srv/dc/file"
)

var pageBytes = int64(os.Getpagesize())

// A Set has the twins of one file in the cache of one FUSE connection. It is safe for concurrent use.
type Set struct {
	store *Store

	mu    sync.Mutex
	pages map[int64]*twin // by offset
	sums  pageSums        // of pages for whose twins there was no room
	fills Mark
	doubt *Doubt // nil if the pages lack nothing

	writes []write
}

// A write is bytes of a write(2) by this connection that the twins lack. The pages may have them.
type write struct {
	part
	began     Mark
	forgotten []bool // for each byte
}

// A Mark is a moment in the life of a Set. It counts the pages that were read or written.
type Mark uint64

// A Doubt says what the pages may lack that the kernel got before a restart, or before the node lost its claim. One
// without a twin or a checksum can be written back only if nobody else has changed that part of the file since.
type Doubt struct {
	Known   bool // otherwise any page may have changed
	Changed []file.Range
}

type twin struct {
	data   []byte
	spill  *spillSegment // that data lies in, or nil
	filled Mark          // when the kernel last read or wrote the page
}

// A part is the bytes of a request that lie in one page.
type part struct {
	off  int64
	data []byte
}

// NewSet returns an empty set whose twins are kept in store.
func NewSet(store *Store) *Set { return &Set{store: store} }

// pagesOf yields the offset of each page that p touches when it lies at off, and the part of p in that page.
func pagesOf(off int64, p []byte) iter.Seq2[int64, part] {
	return func(yield func(int64, part) bool) {
		for len(p) > 0 {
			page := off - off%pageBytes
			n := min(int64(len(p)), page+pageBytes-off)
			if !yield(page, part{off, p[:n]}) {
				return
			}
			off, p = off+n, p[n:]
		}
	}
}

// Empty tells that every page can be written back whole.
func (s *Set) Empty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.emptyLocked()
}

func (s *Set) emptyLocked() bool { return len(s.pages)+len(s.sums) == 0 && s.doubt == nil }

// Gave notes that the kernel has read p, at off, into its cache. Pages without a twin get one only if that is wanted.
func (s *Set) Gave(off int64, p []byte, wanted bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !wanted && s.emptyLocked() {
		return
	}
	for page, part := range pagesOf(off, p) {
		tw := s.twinLocked(page, wanted)
		s.noteSumLocked(page, part, wanted && tw == nil)
		if tw != nil {
			rest := tw.data[part.off-page:]
			clear(rest[copy(rest, part.data):]) // the kernel does the same at the end of the file
		}
	}
}

// Writing notes a write(2) of this connection, which its pages may or may not have. Wrote or a drop must follow.
func (s *Set) Writing(off int64, p []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.pages) > 0 {
		s.fills++
		s.writes = append(s.writes, write{part{off, slices.Clone(p)}, s.fills, make([]bool, len(p))})
	}
}

// Wrote notes that the kernel has p, at off, in its cache, and that the file has it too. mapped says that it has
// written pages back, of which only the file's last can be short.
func (s *Set) Wrote(off int64, p []byte, mapped, wanted bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.forgetWritesLocked(off, p, mapped)
	if !wanted && s.emptyLocked() {
		return
	}
	for page, part := range pagesOf(off, p) {
		whole := mapped || int64(len(part.data)) == pageBytes // the kernel keeps a whole page without ever reading it
		tw := s.twinLocked(page, wanted && whole)
		if whole { // see SumsAfter for the others
			s.noteSumLocked(page, part, wanted && tw == nil)
		}
		if tw != nil {
			copy(tw.data[part.off-page:], part.data)
		}
	}
}

// forgetWritesLocked comes before the twins take p. A byte of a mapped page that equals its twin still lacks the write.
func (s *Set) forgetWritesLocked(off int64, p []byte, mapped bool) {
	if !mapped {
		s.writes = slices.DeleteFunc(s.writes, func(w write) bool { return w.off == off && len(w.data) == len(p) })
	}
	for _, w := range s.writes {
		for at := max(off, w.off); at < min(off+int64(len(p)), w.off+int64(len(w.data))); at++ {
			if tw := s.pages[at-at%pageBytes]; !mapped || tw == nil || tw.data[at%pageBytes] != p[at-off] {
				w.forgotten[at-w.off] = true
			}
		}
	}
}

// Complete gives a twin to each page that has none. present is the file's bytes from off on, in whole pages.
func (s *Set) Complete(off int64, present []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for page, part := range pagesOf(off, present) {
		had := s.pages[page] != nil
		if s.sums.get(page) != 0 {
			continue
		}
		if tw := s.twinLocked(page, true); tw == nil {
			s.noteSumLocked(page, part, true)
		} else if !had { // either way, a drop that is under way now keeps it
			copy(tw.data, part.data)
		}
	}
}

// twinLocked gives the twin of a page that the kernel has just filled. It makes one if that is wanted and allowed.
func (s *Set) twinLocked(page int64, wanted bool) *twin {
	tw := s.pages[page]
	if tw == nil {
		if !wanted {
			return nil
		}
		if tw = s.store.take(); tw == nil {
			return nil
		}
		if s.pages == nil {
			s.pages = map[int64]*twin{}
		}
		s.pages[page] = tw
	}
	s.fills++
	tw.filled = s.fills
	return tw
}

// Zeroed notes that the kernel clears [from, to) in its pages, for a truncate or a hole.
func (s *Set) Zeroed(from, to int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for page, tw := range s.pages {
		if start, end := max(from-page, 0), min(to-page, pageBytes); start < end {
			clear(tw.data[start:end])
		}
	}
	for _, w := range s.writes {
		for at := max(from, w.off); at < min(to, w.off+int64(len(w.data))); at++ {
			w.forgotten[at-w.off] = true
		}
	}
	s.sums.forgetRange(from, to)
}

// Now gives the present moment, for Dropped.
func (s *Set) Now() Mark {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fills
}

// Dropped notes that the kernel has none of the pages any more that it had at a moment, and frees their twins.
func (s *Set) Dropped(at Mark) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for page, tw := range s.pages {
		if tw.filled <= at {
			s.store.give(tw)
			delete(s.pages, page)
		}
	}
	maps.DeleteFunc(s.sums, func(_ int64, run *sumRun) bool { return run.filled <= at })
	s.writes = slices.DeleteFunc(s.writes, func(w write) bool { return w.began <= at })
	s.doubt = nil
}

// Doubt gives what was last set, or nil if the pages have been dropped since.
func (s *Set) Doubt() *Doubt {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.doubt
}

// ReplaceDoubt does nothing unless was is the present one.
func (s *Set) ReplaceDoubt(was, now *Doubt) (replaced bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if replaced = s.doubt == was; replaced {
		s.doubt = now
	}
	return replaced
}

// Covers tells whether each page that p touches at off has a twin or a checksum.
func (s *Set) Covers(off int64, p []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for page := range pagesOf(off, p) {
		if s.pages[page] == nil && s.sums.get(page) == 0 {
			return false
		}
	}
	return true
}

// Stores gives the bounds of the bytes that were stored to each of the pages p, which lie at off. Without a twin, any
// may have been.
func (s *Set) Stores(off int64, p []byte) (bounds []file.Range) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for page, part := range pagesOf(off, p) {
		from, to := 0, len(part.data)
		if tw := s.pages[page]; tw != nil {
			was := tw.data[part.off-page:]
			for from < to && part.data[from] == was[from] {
				from++
			}
			for from < to && part.data[to-1] == was[to-1] {
				to--
			}
		}
		if from < to {
			bounds = append(bounds, file.Range{From: part.off + int64(from), To: part.off + int64(to)})
		}
	}
	return bounds
}

// HasAny tells whether a page of [from, to) has a twin or a checksum. from is the start of a page.
func (s *Set) HasAny(from, to int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for page := from; page < to; page += pageBytes {
		if s.pages[page] != nil || s.sums.get(page) != 0 {
			return true
		}
	}
	return false
}

// Clash tells whether a byte that was stored to the pages p has changed in present too; see Merge. Equal values count,
// since two increments of a counter give those.
func (s *Set) Clash(present []byte, off int64, p []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for page, part := range pagesOf(off, p) {
		if tw := s.pages[page]; tw != nil {
			was, is := tw.data[part.off-page:], present[part.off-off:]
			for i, stored := range part.data {
				at := part.off + int64(i)
				if stored != was[i] && is[i] != was[i] && !s.writtenLocked(at, stored) && !s.writtenLocked(at, is[i]) {
					return true
				}
			}
		}
	}
	return false
}

// writtenLocked tells whether the last of those writes to a byte has given it a value.
func (s *Set) writtenLocked(off int64, value byte) bool {
	for _, w := range slices.Backward(s.writes) {
		if i := off - w.off; 0 <= i && i < int64(len(w.data)) {
			return w.data[i] == value && !w.forgotten[i]
		}
	}
	return false
}

// Merge lays the bytes that were stored to the pages p over present, which is the file's bytes in the same place, at
// off. older says that the stores came before what others have written since. doubt may be nil. Pages that cannot be
// merged stay as the file has them, and their offsets are returned.
func (s *Set) Merge(present []byte, off int64, p []byte, doubt *Doubt, older bool) (refused []int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for page, part := range pagesOf(off, p) {
		to, tw := present[part.off-off:], s.pages[page]
		if tw == nil {
			sum := s.sums.get(page)
			if sum == 0 && doubt.concerns(part) {
				sum = unknownSum
			}
			if !mergeBySum(to[:len(part.data)], part.data, sum) {
				refused = append(refused, page)
			}
			continue
		}
		for i, stored := range part.data {
			at := part.off + int64(i)
			was := tw.data[at-page]
			if stored == was || s.writtenLocked(at, stored) {
				continue
			}
			if !older || to[i] == was || s.writtenLocked(at, to[i]) {
				to[i] = stored
			}
		}
	}
	return refused
}

func (d *Doubt) concerns(p part) bool {
	overlaps := func(r file.Range) bool { return max(r.From, p.off) < min(r.To, p.off+int64(len(p.data))) }
	return d != nil && (!d.Known || slices.ContainsFunc(d.Changed, overlaps))
}
