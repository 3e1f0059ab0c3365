package unwind

import (
	"maps"
	"strings"

	"github.com/go-delve/delve/pkg/dwarf/frame"
	"github.com/go-delve/delve/pkg/dwarf/op"
)

// maxSearchBytes is how much of a stack is searched for one frame.
const maxSearchBytes = 64 << 10

// stepByTable applies the call frame information (DWARF 5, section 6.4).
func (c *cursor) stepByTable(at location) error {
	fde, err := at.binary.fdes.FDEForPC(at.addr)
	if err != nil {
		return err
	}
	row, err := fde.EstablishFrame(at.addr)
	if err != nil {
		return err
	}
	// The library also reports a register that an epilogue has restored as undefined.
	if r, ok := row.Regs[row.RetAddrReg]; ok && r.Rule == frame.RuleUndefined && len(row.Regs) == 1 {
		return errOutermost
	}
	cfa, ok := c.frameAddress(row, fde.Begin()+at.bias)
	if !ok {
		return errNoCaller
	}
	caller := maps.Clone(c.regs)
	caller[SP] = cfa
	for number, rule := range row.Regs {
		switch rule.Rule {
		case frame.RuleOffset:
			caller[number] = c.word(cfa + uint64(rule.Offset))
		case frame.RuleValOffset:
			caller[number] = cfa + uint64(rule.Offset)
		case frame.RuleRegister:
			caller[number] = c.regs[rule.Reg]
		case frame.RuleExpression:
			caller[number] = c.word(c.evaluate(rule.Expression))
		}
	}
	if caller[PC] = caller[row.RetAddrReg]; caller[PC] == 0 {
		return errNoCaller
	}
	c.regs, c.interrupted = caller, strings.Contains(fde.CIE.Augmentation, "S") // S marks the frame of a signal
	return nil
}

// frameAddress returns the canonical frame address (CFA) of the function that starts at entry.
func (c *cursor) frameAddress(row *frame.FrameContext, entry uint64) (uint64, bool) {
	if row.CFA.Rule != frame.RuleCFA {
		cfa := c.evaluate(row.CFA.Expression)
		return cfa, cfa != 0
	}
	if base, known := c.regs[row.CFA.Reg]; known {
		return base + uint64(row.CFA.Offset), true
	}
	if row.CFA.Reg != FP {
		return 0, false
	}
	cfa, ok := c.searchFrameAddress(row, entry)
	if ok { // no inner frame has saved the register, so the thread still has this value
		c.thread[FP] = cfa - uint64(row.CFA.Offset)
	}
	return cfa, ok
}

// evaluate returns 0 if the expression fails.
func (c *cursor) evaluate(expression []byte) uint64 {
	regs := op.DwarfRegisters{ByteOrder: le}
	for number, value := range c.regs {
		if number <= PC {
			regs.AddReg(number, op.DwarfRegisterFromUint64(value))
		}
	}
	read := func(dst []byte, addr uint64) (int, error) { return c.Memory.ReadAt(dst, int64(addr)) }
	value, _, _ := op.ExecuteStackProgram(regs, expression, wordBytes, read)
	return uint64(value)
}

// searchFrameAddress finds a frame that is based on the frame pointer, which the kernel does not show of a sleeping
// thread. The prologue gives the size of the frame, unless the function has used alloca. From there on, the first
// return address counts that does not follow a call of some other function.
func (c *cursor) searchFrameAddress(row *frame.FrameContext, entry uint64) (uint64, bool) {
	var saved int64
	for _, rule := range row.Regs {
		saved = max(saved, -rule.Offset)
	}
	first := c.regs[SP] + uint64(saved) + c.localBytes(entry)
	for cfa := first; cfa < first+maxSearchBytes; cfa += wordBytes {
		target, ok := c.callBefore(c.word(cfa + uint64(row.Regs[row.RetAddrReg].Offset)))
		// After a tail call the target is another function, too.
		if ok && (target == entry || target == 0 || cfa == first) {
			c.guessed = target != entry && (cfa != first || target != 0)
			return cfa, true
		}
	}
	return 0, false
}

// searchFrameRecord returns the address of the first pair of a frame pointer and a return address, or 0.
func (c *cursor) searchFrameRecord() uint64 {
	for at := c.regs[SP]; at < c.regs[SP]+maxSearchBytes; at += wordBytes {
		if next := c.word(at); next > at && next-at < maxSearchBytes {
			if _, ok := c.callBefore(c.word(at + wordBytes)); ok {
				return at
			}
		}
	}
	return 0
}

// callBefore tells whether addr follows a call instruction. The target is 0 if the call is indirect.
func (p *Process) callBefore(addr uint64) (target uint64, ok bool) {
	if addr &= addressMask; p.mapping(addr) == nil {
		return 0, false
	}
	return p.decodeCallBefore(addr)
}
