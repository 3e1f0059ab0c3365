package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

const stale = fuse.Status(unix.ESTALE)

// recovery is how long after a fault calls may still fail.
const recovery = 5 * time.Second

// disturbed tells whether a fault may have had an effect between two moments.
func (h *history) disturbed(from, to moment) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.faults, func(f period) bool { return f.began < to && from < f.ended+recovery })
}

func (c *call) failed() bool {
	return !c.status.Ok() && c.status != beyondEnd && (c.kind != lock || c.status != fuse.EAGAIN)
}

// checkCause checks that the manual has a reason for the failure of c. Without this, a file system would pass that
// reports all writes as lost.
func (m *model) checkCause(c *call) error {
	if c.status != stale && m.disturbed(c.began, c.ended) {
		return nil
	}
	for _, earlier := range m.calls {
		if earlier.began < c.ended && earlier.kernel.node == c.kernel.node && m.explains(earlier, c) {
			return nil
		}
	}
	return fmt.Errorf("a call fails without a cause:\n%v", c)
}

// explains tells whether c may be reporting a loss that concerns an earlier call on its node.
func (m *model) explains(earlier, c *call) bool {
	switch earlier.kind {
	case lock: // the node may have lost it
		return m.disturbed(earlier.began, c.ended)
	case closeFile, writeBack: // what they could not deliver is lost
		return earlier != c && earlier.failed() && c.status != stale
	case appendTo: // its outcome may be unknown
		return c.status != stale && m.disturbed(earlier.began, min(c.ended, m.published[earlier]))
	case pwrite, store:
		if c.kind == writeBack && c.status != stale && m.clashes(earlier, c) {
			return true
		}
		if c.status == fuse.EBUSY && earlier.kernel != c.kernel && m.winsClash(earlier, c.ended) {
			return true
		}
		until := min(c.ended, m.published[earlier])
		return m.disturbed(earlier.began, until) && slices.ContainsFunc(m.changes, func(rival *call) bool {
			// A truncation that has failed may still take effect, at a time that its node does not know.
			foreign := rival.kernel.node != c.kernel.node || rival.kind == truncate && rival.failed()
			return foreign && rival.began < until && m.mayConflict(earlier, rival)
		})
	}
	return false
}

// clashes tells whether a write-back has a store to a cell that somebody else has changed unseen, on a node where two
// connections store to the file.
func (m *model) clashes(own, page *call) bool {
	if own.kernel != page.kernel || own.kind != store || own.writtenBack < page.began {
		return false
	}
	raced, shared := false, false
	for _, rival := range m.changes {
		if rival.began < page.ended {
			sets, _ := onContent(own.from, 0)(rival)
			raced = raced || sets && rival != own && !m.precedes(rival, own) && !m.precedes(own, rival)
			shared = shared || rival.kind == store && rival.kernel != own.kernel && rival.kernel.node == own.kernel.node
		}
	}
	return raced && shared
}

// winsClash tells whether a store has been written back by some moment in spite of a clash. The node's other
// connections, which have come to the file later, then fail.
func (m *model) winsClash(own *call, by moment) bool {
	return slices.ContainsFunc(m.calls, func(page *call) bool {
		return page.kind == writeBack && page.began < by && !page.failed() && m.clashes(own, page)
	})
}

// mayConflict tells whether another node's change can be a reason to drop c.
func (m *model) mayConflict(c, rival *call) bool {
	if m.published[rival] < m.opened[c.descriptor] {
		return false
	}
	from, to := c.extent()
	rivalFrom, rivalTo := rival.extent()
	return max(from, rivalFrom) < min(to, rivalTo)
}

// extent gives the cells that the daemon may send for a change.
func (c *call) extent() (from, to int) {
	switch c.kind {
	case store:
		from = c.from - c.from%cellsPerPage
		return from, from + cellsPerPage
	case pwrite:
		return c.from, c.to
	}
	return 0, c.kernel.plan.maxCells()
}
