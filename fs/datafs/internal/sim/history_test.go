package sim

import (
	"bytes"
	"fmt"
	"math"
	"strings"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// A file consists of cells. Each change fills whole cells with a value that no other change uses.
const cellsPerPage = 4

var cellBytes = pageBytes / cellsPerPage

type value int

const torn value = -1 // the bytes of the cell differ

func cellsOf(data []byte) (cells []value) {
	for ; len(data) > 0; data = data[cellBytes:] {
		if int64(len(data)) < cellBytes || int64(bytes.Count(data[:cellBytes], data[:1])) != cellBytes {
			return append(cells, torn)
		}
		cells = append(cells, value(data[0]))
	}
	return cells
}

// A moment is the virtual time since the start of a run. No two events have the same.
type moment = time.Duration

const never moment = math.MaxInt64

type kind string

const (
	open      kind = "open"
	pwrite    kind = "pwrite"
	appendTo  kind = "append"
	store     kind = "store"
	truncate  kind = "truncate"
	read      kind = "read"
	stat      kind = "stat"
	fsync     kind = "fsync"
	closeFile kind = "close"
	lock      kind = "lock"
	unlock    kind = "unlock"
	writeBack kind = "write-back" // by the kernel
)

// A call is a system call, a store to a mapping, or the write-back of a page.
type call struct {
	kind         kind
	kernel       *kernel
	descriptor   *descriptor
	process      int
	began, ended moment
	status       fuse.Status

	from, to int // the cells that it writes
	value    value
	size     int     // in cells, that it sets or sees
	cells    []value // that it reads
	toldSize int     // see descriptor
	splices  bool    // it reads as splice(2) does

	replaced    value // what a store has found in its page
	writtenBack moment
}

func (c *call) bytes() []byte {
	return bytes.Repeat([]byte{byte(c.value)}, (c.to-c.from)*int(cellBytes))
}

func (c *call) changes() bool { return c.value != 0 || c.kind == truncate }

func (c *call) String() string {
	var details string
	switch c.kind {
	case pwrite:
		details = fmt.Sprintf(" #%d at %d-%d", c.value, c.from, c.to-1)
	case appendTo:
		details = fmt.Sprintf(" #%d", c.value)
	case store:
		details = fmt.Sprintf(" #%d at %d over #%d", c.value, c.from, c.replaced)
	case truncate, stat:
		details = fmt.Sprintf(" size %d", c.size)
	case read, writeBack:
		details = fmt.Sprintf(" at %d %v", c.from, c.cells)
	}
	if c.splices {
		details += " (splice)"
	}
	if c.descriptor != nil && c.descriptor.direct {
		details += " (direct)"
	}
	return fmt.Sprintf("%10.6f %-6s p%d %s%s: %v at %.6f",
		c.began.Seconds(), c.kernel.name, c.process, c.kind, details, c.status, c.ended.Seconds())
}

// A period is the time of a fault.
type period struct{ began, ended moment }

// A history is what has happened in one run.
type history struct {
	start time.Time

	mu     sync.Mutex
	last   moment
	values value
	calls  []*call // by their beginnings
	faults []period
	lines  []any // the calls, and notes for the reader
}

func (h *history) now() moment {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.nowLocked()
}

func (h *history) nowLocked() moment {
	h.last = max(h.last+1, time.Since(h.start))
	return h.last
}

// begin records a call, and gives it a value if it writes.
func (h *history) begin(c *call) *call {
	h.mu.Lock()
	defer h.mu.Unlock()
	if c.to > c.from {
		h.values++
		c.value = h.values
	}
	c.began, c.ended, c.writtenBack = h.nowLocked(), never, never
	h.calls, h.lines = append(h.calls, c), append(h.lines, c)
	return c
}

func (h *history) end(c *call, st fuse.Status) { c.ended, c.status = h.now(), st }

func (h *history) fault(length time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := h.nowLocked()
	h.faults = append(h.faults, period{now, now + length})
}

func (h *history) note(who, format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lines = append(h.lines,
		fmt.Sprintf("%10.6f %-6s    %s", h.nowLocked().Seconds(), who, fmt.Sprintf(format, args...)))
}

func (h *history) String() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	var text strings.Builder
	for _, line := range h.lines {
		fmt.Fprintln(&text, line)
	}
	return text.String()
}
