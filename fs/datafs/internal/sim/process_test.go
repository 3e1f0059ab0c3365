package sim

import (
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// firstPID is above the id of any real thread.
const firstPID = 1 << 23

// A process has one thread, and at most one descriptor.
type process struct {
	*kernel
	number int
	file   *descriptor
	locked bool
}

func (p *process) run(d *dice, r role) {
	if r.late {
		<-p.firstFault
	}
	p.runSteps(d, r, p.plan.steps, p.plan.think)
}

// runSteps makes some calls, and closes the file.
func (p *process) runSteps(d *dice, r role, steps int, think func(*dice)) {
	for range steps {
		think(d)
		c := &call{kind: pick(d, r.calls...)}
		modes := []uint32{unix.O_RDWR, unix.O_WRONLY, unix.O_RDWR | unix.O_APPEND}
		switch c.kind {
		case pwrite:
			c.from, c.to = p.plan.span(d)
			modes = modes[:2]
		case store:
			c.from = d.below(p.plan.maxCells())
			c.to, modes = c.from+1, modes[:1]
		case appendTo:
			c.to, modes = 1, modes[2:]
		case truncate:
			c.size = d.below(p.plan.maxCells() + 1)
		case read:
			modes[1] = unix.O_RDONLY
		case lock:
			if p.locked {
				c.kind = unlock
			}
		default:
			modes = append(modes, unix.O_RDONLY)
		}
		if p.file == nil || !slices.Contains(modes, p.file.flags) {
			p.reopen(pick(d, modes[0], pick(d, modes...)))
		}
		if p.do(c); c.status == stale && d.oneIn(2) {
			p.do(&call{kind: closeFile})
		}
	}
	p.do(&call{kind: fsync})
	p.do(&call{kind: closeFile})
}

func (p *process) reopen(flags uint32) {
	p.do(&call{kind: closeFile})
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.history.begin(&call{kind: open, kernel: p.kernel, process: p.number})
	opened, st := p.open(firstPID+uint32(p.number), flags)
	p.file, c.descriptor = opened, opened
	p.history.end(c, st)
}

// do makes a call and records it, if the file is open.
func (p *process) do(c *call) {
	if p.file == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	c.kernel, c.descriptor, c.process = p.kernel, p.file, p.number
	p.history.begin(c)
	p.history.end(c, p.syscall(c))
}

func (p *process) syscall(c *call) fuse.Status {
	switch d := p.file; c.kind {
	case pwrite, appendTo:
		return d.write(int64(c.from)*cellBytes, c.bytes())
	case store:
		return d.store(c)
	case truncate:
		return d.truncate(int64(c.size) * cellBytes)
	case read:
		get := d.read
		if c.splices {
			get = d.splice
		}
		data, st := get(d.plan.maxBytes())
		c.cells = cellsOf(data)
		c.size, c.toldSize = len(c.cells), int(d.toldSize/cellBytes)
		return st
	case stat:
		size, st := d.stat(d.pid, 0)
		c.size = int(size / cellBytes)
		return st
	case fsync:
		return d.fsync()
	case lock:
		st := d.setLock(unix.F_WRLCK)
		p.locked = st.Ok()
		return st
	case unlock:
		p.locked = false
		return d.setLock(unix.F_UNLCK)
	default:
		p.file, p.locked = nil, false
		return d.close()
	}
}
