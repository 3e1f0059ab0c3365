package twins

import (
	"bytes"

	"github.com/cespare/xxhash/v2"
)

// pageSums has checksums of pages in the place of twins. One cannot tell which bytes were stored to its page, but it
// shows whether writing the page back whole would undo another writer's change.
type pageSums map[int64]*sumRun

// A sumRun has the checksums of neighbouring pages. 0 is none.
type sumRun struct {
	sums   [runPages]uint64
	filled Mark // as twin.filled, the latest
}

const runPages = 512

// unknownSum is that of no page.
const unknownSum = 1

// sumOf takes the beginning of a page, whose rest is zeros. The next daemon must get the same result.
func sumOf(page []byte) uint64 { return max(xxhash.Sum64(bytes.TrimRight(page, "\x00")), unknownSum+1) }

// runOf returns the offset of a page's run, and its place in that.
func runOf(page int64) (first, place int64) {
	i := page / pageBytes % runPages
	return page - i*pageBytes, i
}

func (s pageSums) get(page int64) uint64 {
	if first, i := runOf(page); s[first] != nil {
		return s[first].sums[i]
	}
	return 0
}

// noteSumLocked follows a page that the kernel has filled with part, if it has a checksum or one is wanted.
func (s *Set) noteSumLocked(page int64, part part, wanted bool) {
	if part.off != page || !wanted && s.sums.get(page) == 0 {
		return
	}
	s.setSumLocked(page, sumOf(part.data))
}

func (s *Set) setSumLocked(page int64, sum uint64) {
	first, i := runOf(page)
	if s.sums == nil {
		s.sums = pageSums{}
	}
	if s.sums[first] == nil {
		s.sums[first] = &sumRun{}
	}
	s.fills++
	s.sums[first].sums[i], s.sums[first].filled = sum, s.fills
}

// forgetRange forgets the checksums of the pages that meet [from, to).
func (s pageSums) forgetRange(from, to int64) {
	for first, run := range s {
		for i := range run.sums {
			if off := first + int64(i)*pageBytes; off < to && off+pageBytes > from {
				run.sums[i] = 0
			}
		}
	}
}

// mergeBySum lays a page over the file's present bytes, and tells whether that could be done. sum is that of the page
// as the kernel got it, or 0 if nobody else can have written since.
func mergeBySum(present, page []byte, sum uint64) bool {
	if sum == 0 || sumOf(present) == sum {
		copy(present, page)
		return true
	}
	return sumOf(page) == sum || bytes.Equal(present, page)
}

// A SumChange is what a write to a part of a page does to its checksum.
type SumChange struct {
	page     int64
	was, now uint64
}

// SumsAfter is called before p is written at off through the kernel's pages. read gives the file's present bytes. A
// page that another writer has changed, or that cannot be read, is left out: its checksum stays old, so that a store to
// it is refused.
func (s *Set) SumsAfter(off int64, p []byte, read func(off int64, dst []byte) error) (changes []SumChange) {
	for page, part := range pagesOf(off, p) {
		if int64(len(part.data)) == pageBytes {
			continue
		}
		s.mu.Lock()
		was := s.sums.get(page)
		s.mu.Unlock()
		if was == 0 {
			continue
		}
		present := make([]byte, pageBytes)
		if err := read(page, present); err == nil && sumOf(present) == was {
			copy(present[part.off-page:], part.data)
			changes = append(changes, SumChange{page, was, sumOf(present)})
		}
	}
	return changes
}

// ChangeSums follows that write.
func (s *Set) ChangeSums(changes []SumChange) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range changes {
		if s.sums.get(c.page) == c.was {
			s.setSumLocked(c.page, c.now)
		}
	}
}
