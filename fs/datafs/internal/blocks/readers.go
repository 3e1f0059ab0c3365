package blocks

import (
	"sync"

	"missingos/srv/dc"
)

const (
	maxReaders = 4            // followed in one file
	windowFrom = 128 * dc.KiB // read in order before anything is read ahead
	maxWindow  = 16 * dc.MiB
	// disorder is how far a read may be from where the last ended: the kernel has several under way, which overtake
	// each other.
	disorder = 1 * dc.MiB
)

// Readers tells sequential readers of a file from others, by where they read: the kernel's own reads belong to no
// handle in particular.
type Readers struct {
	mu    sync.Mutex
	all   [maxReaders]reader
	reads uint64
}

type reader struct {
	next    int64  // where it is expected to go on
	run     int64  // bytes by which it has got on so far
	reached int64  // what lies before has been read ahead
	last    uint64 // the number of its last read
}

// A window is what should be read ahead for a reader, and has not been.
type window struct {
	from, to int64
	reader   int
	read     uint64
}

// follow takes in a read of [off, end). Twice as much is read ahead as has been read in order, so that who stops has
// wasted little.
func (rs *Readers) follow(off, end int64) window {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.reads++
	oldest := 0
	for i := range rs.all {
		r := &rs.all[i]
		if slack := min(disorder, 4*(end-off)); r.last != 0 && off >= r.next-slack && off <= r.next+slack {
			r.run, r.next, r.last = r.run+min(end-off, max(0, end-r.next)), max(r.next, end), rs.reads
			if r.run < windowFrom {
				return window{}
			}
			// To the end of a chunk, so that small reads do not each ask for a little more.
			to := (r.next + min(2*r.run, maxWindow)) / chunkBytes * chunkBytes
			return window{max(r.next, r.reached), to, i, rs.reads}
		}
		if r.last < rs.all[oldest].last {
			oldest = i
		}
	}
	rs.all[oldest] = reader{next: end, run: end - off, last: rs.reads}
	return window{}
}

// reached notes how much of w has been read ahead; the rest is offered again with the next read.
func (rs *Readers) reached(w window, to int64) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if r := &rs.all[w.reader]; r.last == w.read {
		r.reached = max(r.reached, to)
	}
}
