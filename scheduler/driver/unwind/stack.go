package unwind

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sort"
)

// MaxFrames is the number of frames after which a stack is cut off.
const MaxFrames = 256

// ErrTooDeep says that a stack was cut off.
var ErrTooDeep = fmt.Errorf("more than %d frames", MaxFrames)

const wordBytes = 8

// A Frame is one call on a stack.
type Frame struct {
	Function string `json:"function"` // without a symbol: the address in the module, or "unknown" outside of modules
	File     string `json:"file,omitempty"`
	Line     int    `json:"line,omitempty"`
	Module   string `json:"module,omitempty"`  // the name of the program or library
	Guessed  bool   `json:"guessed,omitempty"` // found by searching the stack, so it may be left from an earlier call
}

// Registers holds the registers whose values are known, by their DWARF numbers.
type Registers map[uint64]uint64

// A Mapping is a range of executable memory.
type Mapping struct {
	Start, End, Offset uint64
	Name               string
	Binary             func() (*Binary, error) // nil for generated code; called often
}

// A Process is an address space.
type Process struct {
	Memory io.ReaderAt
	Code   []Mapping // by address
}

// A location is an address in a binary. Without a binary, addr is 0.
type location struct {
	mapping    *Mapping
	binary     *Binary
	addr, bias uint64
	err        error // why there is no binary
}

var (
	errOutermost = errors.New("the frame has no caller")
	errNoCaller  = errors.New("the caller cannot be found")
)

func (p *Process) mapping(pc uint64) *Mapping {
	i := sort.Search(len(p.Code), func(i int) bool { return p.Code[i].End > pc })
	if i == len(p.Code) || pc < p.Code[i].Start {
		return nil
	}
	return &p.Code[i]
}

func (p *Process) locate(pc uint64) location {
	m := p.mapping(pc)
	if m == nil || m.Binary == nil {
		return location{mapping: m}
	}
	b, err := m.Binary()
	if err != nil {
		return location{mapping: m, err: fmt.Errorf("%s: %w", m.Name, err)}
	}
	bias, ok := b.bias(m)
	if !ok {
		return location{mapping: m}
	}
	b.goOnce.Do(func() { b.goTable = readGoTable(b, p.Memory, bias) })
	return location{mapping: m, binary: b, addr: pc - bias, bias: bias}
}

func (l location) frames() []Frame {
	if l.binary == nil {
		return []Frame{{Function: "unknown"}}
	}
	frames := slices.Clone(l.binary.describe(l.addr))
	for i := range frames {
		if frames[i].Module = l.mapping.Name; frames[i].Function == "" {
			frames[i].Function = fmt.Sprintf("%#x", l.addr)
		}
	}
	return frames
}

// word returns 0 for memory that cannot be read.
func (p *Process) word(addr uint64) uint64 {
	if data := readBytes(p.Memory, addr, wordBytes); data != nil {
		return le.Uint64(data)
	}
	return 0
}

// A cursor moves from a frame to its caller.
type cursor struct {
	*Process
	thread      Registers // of the innermost frame
	regs        Registers
	interrupted bool // the PC is the next instruction to run, and not a return address
	guessed     bool
}

// Stack returns the frames of a thread, innermost first. An error says why there are no more of them.
// regs needs PC and SP. If it lacks the frame pointer and unwinding finds its value, that is added.
func (p *Process) Stack(regs Registers) ([]Frame, error) {
	return (&cursor{Process: p, thread: regs, regs: maps.Clone(regs), interrupted: true}).walk()
}

func (c *cursor) walk() (frames []Frame, err error) {
	defer catch(&err)
	for len(frames) < MaxFrames {
		pc := c.regs[PC]
		if !c.interrupted {
			pc-- // the call may be the last instruction of its line or function
		}
		at := c.locate(pc)
		if at.mapping == nil {
			return frames, errNoCaller
		}
		here := at.frames()
		here[0].Guessed = c.guessed
		frames, c.guessed, c.interrupted = append(frames, here...), false, false
		switch err := c.step(at); {
		case err == errOutermost:
			return frames, nil
		case err != nil && at.err != nil:
			return frames, at.err
		case err != nil:
			return frames, err
		}
		c.regs[PC] &= addressMask
	}
	return frames[:MaxFrames], ErrTooDeep
}

func (c *cursor) step(at location) error {
	if at.binary == nil {
		return c.stepByFramePointer()
	}
	if f := at.binary.goTable.find(at.addr); f != nil {
		return c.stepGo(f, at.addr)
	}
	if err := c.stepByTable(at); err == nil || err == errOutermost {
		return err
	}
	return c.stepByFramePointer()
}

func (c *cursor) stepByFramePointer() error {
	fp, known := c.regs[FP]
	if !known {
		fp, c.guessed = c.searchFrameRecord(), true
	}
	if fp == 0 || fp < c.regs[SP] {
		return errNoCaller
	}
	c.regs = Registers{FP: c.word(fp), PC: c.word(fp + wordBytes)}
	if !hasLinkRegister { // on arm64 the frame record may be anywhere in its frame
		c.regs[SP] = fp + 2*wordBytes
	}
	return nil
}
