package holder

import (
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	// A row is leased after hotReads equal answers within heatWindow. One read through the mount asks up to four times.
	hotReads   = 8
	heatWindow = 10 * time.Second
	heatRows   = 32_768 // whose reads are counted at a time
)

// Heat counts the equal answers that the leaders have lately given, by the hash of their question.
type Heat struct {
	mu    sync.Mutex
	since time.Time
	rows  map[file.Ino]rowReads
}

type rowReads struct {
	revision dc.Revision
	count    int32
	value    bool // some had the value
}

// Add counts an answer, which has the value or not.
func (h *Heat) Add(id file.Ino, revision dc.Revision, value bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.rows) >= heatRows || time.Since(h.since) > heatWindow {
		h.rows, h.since = map[file.Ino]rowReads{}, time.Now()
	}
	r := h.rows[id]
	if r.revision != revision {
		r = rowReads{}
	}
	h.rows[id] = rowReads{revision, r.count + 1, r.value || value}
}

// Hot tells whether a row is worth a lease, and whether with its value. A value that was not counted may be too large.
func (h *Heat) Hot(id file.Ino, value bool) (hot, withValue bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.rows[id]
	return r.count >= hotReads && (r.value || !value) && time.Since(h.since) <= heatWindow, r.value
}

// Reset begins the count of a row again.
func (h *Heat) Reset(id file.Ino) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.rows, id)
}
