package datafs

import (
	"bytes"
	"context"

	"github.com/cespare/xxhash/v2"
)

// pageSums has checksums of pages in the place of twins. One cannot tell which bytes were stored to its page, but it
// shows whether writing the page back whole would undo another writer's change.
type pageSums map[pageKey]*sumRun

// A sumRun has the checksums of neighbouring pages. 0 is none.
type sumRun struct {
	sums   [runPages]uint64
	filled uint64 // as twin.filled, the latest
}

const runPages = 512

// unknownSum is that of no page.
const unknownSum = 1

// sumOf takes the beginning of a page, whose rest is zeros. The next daemon must get the same result.
func sumOf(page []byte) uint64 { return max(xxhash.Sum64(bytes.TrimRight(page, "\x00")), unknownSum+1) }

// runOf returns the key of a page's run, and its place in that.
func runOf(k pageKey) (pageKey, int64) {
	i := k.off / pageBytes % runPages
	return pageKey{k.view, k.off - i*pageBytes}, i
}

func (s pageSums) get(k pageKey) uint64 {
	if first, i := runOf(k); s[first] != nil {
		return s[first].sums[i]
	}
	return 0
}

// noteSumLocked follows a page that the kernel has filled with part, if it has a checksum or one is wanted.
func (t *twins) noteSumLocked(k pageKey, part run, wanted bool) {
	if part.off != k.off || !wanted && t.sums.get(k) == 0 {
		return
	}
	t.setSumLocked(k, sumOf(part.data))
}

func (t *twins) setSumLocked(k pageKey, sum uint64) {
	first, i := runOf(k)
	if t.sums == nil {
		t.sums = pageSums{}
	}
	if t.sums[first] == nil {
		t.sums[first] = &sumRun{}
	}
	t.fills++
	t.sums[first].sums[i], t.sums[first].filled = sum, t.fills
}

// forgetRange forgets the checksums of a mount's pages that meet [from, to).
func (s pageSums) forgetRange(view *FS, from, to int64) {
	for first, run := range s {
		for i := range run.sums {
			if off := first.off + int64(i)*pageBytes; first.view == view && off < to && off+pageBytes > from {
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

// A sumChange is what a write to a part of a page does to its checksum.
type sumChange struct {
	page     pageKey
	was, now uint64
}

// sumsAfter is called before p is written at off through a kernel's pages. It leaves out a page that another writer has
// changed, or that cannot be read soon: its checksum stays old, so that a store to it is refused.
func (n *inode) sumsAfter(ctx context.Context, view *FS, off int64, p []byte) (changes []sumChange) {
	for page, part := range pagesOf(off, p) {
		if int64(len(part.data)) == pageBytes {
			continue
		}
		k := pageKey{view, page}
		n.twins.mu.Lock()
		was := n.twins.sums.get(k)
		n.twins.mu.Unlock()
		if was == 0 {
			continue
		}
		present := make([]byte, pageBytes)
		bounded, cancel := context.WithTimeout(ctx, dropWithin)
		_, err := n.read(bounded, page, present)
		if cancel(); err == nil && sumOf(present) == was {
			copy(present[part.off-page:], part.data)
			changes = append(changes, sumChange{k, was, sumOf(present)})
		}
	}
	return changes
}

// changeSums follows that write.
func (t *twins) changeSums(changes []sumChange) {
	for _, c := range changes {
		t.mu.Lock()
		if first, i := runOf(c.page); t.sums.get(c.page) == c.was {
			t.fills++
			t.sums[first].sums[i], t.sums[first].filled = c.now, t.fills
		}
		t.mu.Unlock()
	}
}
