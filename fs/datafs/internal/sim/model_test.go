package sim

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
)

// A model checks a finished history against docs/man/dc-data.md. Its main rule: what a call sees of a cell comes from
// a change that no other change has replaced which the call must see.
type model struct {
	*history
	plan      plan
	changes   []*call
	byValue   map[value]*call
	opened    map[*descriptor]moment
	published map[*call]moment // from when all nodes must see a change; never if its loss may have been reported
}

func check(h *history, p plan) error {
	m := &model{
		history: h, plan: p, byValue: map[value]*call{}, opened: map[*descriptor]moment{},
		published: map[*call]moment{},
	}
	for _, c := range h.calls {
		if c.kind == open {
			m.opened[c.descriptor] = c.began
		}
		if c.changes() && (c.kind != store || c.status.Ok()) {
			m.changes, m.byValue[c.value], m.published[c] = append(m.changes, c), c, m.acknowledged(c)
		}
	}
	delete(m.byValue, 0)
	for _, c := range h.calls {
		var err error
		switch {
		case c.failed():
			err = m.checkCause(c)
		case c.kind == read, c.kind == stat:
			err = m.checkView(c)
		case c.kind == lock && c.status.Ok():
			err = m.checkLock(c)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// outlastsUnlock tells that a store has stayed in the kernel after an unlock, as it may while nobody else uses the
// file, and that a fault has come before it was published.
func (m *model) outlastsUnlock(change, unlock *call) bool {
	return change.kind == store && change.writtenBack > unlock.ended &&
		m.disturbed(unlock.ended, min(change.writtenBack, never-recovery)+recovery)
}

// acknowledged gives the moment at which the author of a change was told that it is published. A loss must fail the
// next fsync of its descriptor. It must fail a close unless another call on the node has failed, and fails no unlock.
func (m *model) acknowledged(change *call) moment {
	if change.failed() {
		return never
	} else if change.kind == truncate {
		return change.ended
	}
	at, locked := never, false
	for _, c := range m.calls {
		if c.descriptor != change.descriptor {
			continue
		}
		if c.kind == unlock && c.status.Ok() && locked && c.began > change.ended && !m.outlastsUnlock(change, c) {
			at = min(at, c.ended)
		}
		if c.kind == lock || c.kind == unlock {
			locked = c.kind == lock && c.status.Ok()
		}
		if c.began < change.ended || c.kind != fsync && c.kind != closeFile {
			continue
		}
		reports := func(o *call) bool {
			return o.failed() && o.kernel.node == c.kernel.node && o.ended > change.began && o.began < c.ended
		}
		if c.failed() || c.kind == closeFile && slices.ContainsFunc(m.calls, reports) {
			break
		}
		return min(at, c.ended)
	}
	return never
}

// mustSee tells whether a call must see a change, or one that is not earlier.
func (m *model) mustSee(c, change *call) bool {
	local := change.kernel == c.kernel || change.kernel.node == c.kernel.node && change.kind != store
	return m.published[change] < c.began || local && change.ended < c.began && m.published[change] != never
}

// precedes tells whether a must take effect before b. Changes do so in the order of their calls, with two exceptions.
// One that has failed may take effect at any time. And other connections learn of a store only when its page is
// written back, and a mapping learns of their changes only when they are published.
func (m *model) precedes(a, b *call) bool {
	switch {
	case a.failed() || a.ended > b.began:
		return false
	case a.kernel == b.kernel:
		return true
	case b.kind == store:
		return m.byValue[b.replaced] == a || m.published[a] < m.opened[b.descriptor]
	}
	return a.kind != store || a.writtenBack < b.began
}

// An effect tells whether a change sets one property of the file, and whether to what a call has seen.
type effect func(change *call) (sets, asSeen bool)

func onContent(cell int, seen value) effect {
	return func(c *call) (bool, bool) {
		if c.kind == truncate {
			return c.size <= cell, seen == 0
		}
		return c.kind != appendTo && c.from <= cell && cell < c.to, seen == c.value
	}
}

func onExistence(cell int, seen bool) effect {
	return func(c *call) (bool, bool) {
		if c.kind == truncate {
			return true, seen == (cell < c.size)
		}
		return c.kind == pwrite && cell < c.to, seen
	}
}

// checkView checks what a read or a stat has seen.
func (m *model) checkView(c *call) error {
	// Linux discards the size that it is told during a write or a truncation on the same connection, and the read may
	// go by the old one (docs/limits.md#what-the-kernel-forces). The daemon's answer is checked then.
	if c.kind == read && !c.descriptor.direct && slices.ContainsFunc(m.changes, func(o *call) bool {
		return o.kernel == c.kernel && o.kind != store && o.began < c.ended && c.began < o.ended
	}) {
		c.size, c.cells = c.toldSize, c.cells[:min(len(c.cells), c.toldSize)]
	}
	for cell := range m.plan.maxCells() {
		if err := m.checkSource(c, onExistence(cell, cell < c.size)); err != nil {
			return fmt.Errorf("a wrong size:\n%v\n%w", c, err)
		}
		if cell < len(c.cells) {
			if err := m.checkSource(c, onContent(cell, c.cells[cell])); err != nil {
				return fmt.Errorf("wrong content in cell %d:\n%v\n%w", cell, c, err)
			}
		}
	}
	if err := m.checkAppends(c); err != nil {
		return fmt.Errorf("wrong appends:\n%v\n%w", c, err)
	}
	return nil
}

func (m *model) checkSource(c *call, of effect) error {
	var source, replacement *call
	for _, change := range m.changes {
		if sets, asSeen := of(change); !sets || !asSeen || change.began > c.ended {
			continue
		}
		i := slices.IndexFunc(m.changes, func(later *call) bool {
			sets, asSeen := of(later)
			return sets && !asSeen && m.precedes(change, later) && m.mustSee(c, later)
		})
		if i < 0 {
			return nil
		}
		source, replacement = change, m.changes[i]
	}
	return fmt.Errorf("shows the first of these, which the second has replaced:\n%v\n%v", source, replacement)
}

// checkAppends checks the cells behind those that are written in place.
func (m *model) checkAppends(c *call) error {
	tail := c.cells[min(len(c.cells), m.plan.maxCells()):]
	// Such a descriptor can read zeros at the end of a file that grows.
	zeros := c.descriptor.flags == unix.O_RDWR && !c.descriptor.direct
	for i, v := range tail {
		a := m.byValue[v]
		if v == 0 && zeros {
			continue
		} else if a == nil || a.kind != appendTo || slices.Contains(tail[:i], v) {
			return fmt.Errorf("has #%d once more than it was appended", v)
		}
		for _, before := range tail[:i] {
			b := m.byValue[before]
			if b != nil && m.published[a] != never && m.published[b] < c.began && m.mustSee(b, a) {
				return fmt.Errorf("has #%d before #%d", before, v)
			}
		}
	}
	least, most := 0, 0
	for _, a := range m.changes {
		if a.kind != appendTo || a.began > c.ended {
			continue
		}
		if most++; !m.mustSee(c, a) {
			continue
		}
		if least++; len(c.cells) == c.size && !slices.Contains(tail, a.value) {
			return fmt.Errorf("lacks\n%v", a)
		}
	}
	if got := max(0, c.size-m.plan.maxCells()); got < least || got > most {
		return fmt.Errorf("counts %d, want %d to %d", got, least, most)
	}
	return nil
}

// checkLock checks that nobody else got the lock while its holder could still sync the file.
func (m *model) checkLock(held *call) error {
	var rival *call
	for _, c := range m.calls {
		switch own := c.descriptor == held.descriptor; {
		case c.began < held.ended:
		case own && c.kind == unlock:
			return nil
		case !own && c.kind == lock && c.status.Ok() && rival == nil:
			rival = c
		case own && c.kind == fsync && c.status.Ok() && rival != nil && rival.ended < c.began:
			return fmt.Errorf("two holders of the lock:\n%v\n%v\n%v", held, rival, c)
		}
	}
	return nil
}
