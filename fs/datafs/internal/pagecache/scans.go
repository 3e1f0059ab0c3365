package pagecache

import (
	"sync"
	"time"
)

const (
	// ScanFrom is how many files a thread must have closed in a row to count as scanning. The libraries and locales
	// that a program loads at its start are fewer.
	ScanFrom = 16
	// scanPause ends such a row.
	scanPause = time.Second
	// ScanRest is for how long no thread counts as scanning after a wrong prediction.
	ScanRest = 10 * time.Second
	// scanSlots bounds the threads that are told apart. Two in one slot end each other's rows.
	scanSlots = 251
)

// Scans finds the threads of a connection that read file after file, as grep and compilers do. Their next descriptor
// will probably be closed at once too. That is only a prediction, so no promise depends on it. The zero value is ready
// for use.
type Scans struct {
	mu    sync.Mutex
	slots *[scanSlots]scan // made at the first close, since most tasks read no file
	from  time.Duration    // when the rest ends
}

type scan struct {
	thread, closed uint32
	last           time.Duration
}

// Closed notes the end of a handle that a thread has opened only for reading. Threads of other pid namespaces are all
// 0, and do not count.
func (s *Scans) Closed(thread uint32, now time.Duration) {
	if thread == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.slots == nil {
		s.slots = new([scanSlots]scan)
	}
	slot := &s.slots[thread%scanSlots]
	*slot = scan{thread, min(slot.count(thread, now)+1, ScanFrom), now}
}

// Has tells whether a thread is scanning.
func (s *Scans) Has(thread uint32, now time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.slots != nil && now >= s.from && s.slots[thread%scanSlots].count(thread, now) == ScanFrom
}

// Mispredicted notes that a change has had to wait for a descriptor of a scanning thread.
func (s *Scans) Mispredicted(now time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.from = now + ScanRest
}

func (s *scan) count(thread uint32, now time.Duration) uint32 {
	if s.thread != thread || now-s.last > scanPause {
		return 0
	}
	return s.closed
}
