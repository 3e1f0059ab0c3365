package unwind

import (
	"bytes"
	"debug/elf"
)

// Machine is the architecture whose programs are understood.
const Machine = elf.EM_X86_64

// The keys of [Registers] for the frame pointer, the stack pointer and the program counter.
const FP, SP, PC = 6, 7, 16

const (
	hasLinkRegister = false
	linkRegister    = PC + 1 // never set
	addressMask     = 1<<64 - 1
)

func (p *Process) decodeCallBefore(addr uint64) (target uint64, ok bool) {
	code := le.AppendUint64(nil, p.word(addr-8))
	if target = addr + uint64(int32(le.Uint32(code[4:]))); code[3] == 0xe8 && p.mapping(target) != nil { // call rel32
		const endbr64, bnd, jumpIndirect = "\xf3\x0f\x1e\xfa", "\xf2", "\xff\x25"
		start := bytes.TrimPrefix(bytes.TrimPrefix(readBytes(p.Memory, target, 8), []byte(endbr64)), []byte(bnd))
		if bytes.HasPrefix(start, []byte(jumpIndirect)) { // an entry of the PLT
			return 0, true
		}
		return target, true
	}
	for _, length := range []int{2, 3, 4, 6, 7} {
		if code[8-length] == 0xff && code[9-length]>>3&7 == 2 { // call r/m64
			return 0, true
		}
	}
	const sigreturn = "\x48\xc7\xc0\x0f\x00\x00\x00\x0f\x05" // where the kernel lets a signal handler return to
	return 0, string(readBytes(p.Memory, addr, uint64(len(sigreturn)))) == sigreturn
}

// localBytes returns what the prologue of a function subtracts from the stack pointer.
func (p *Process) localBytes(entry uint64) uint64 {
	const prologueBytes = 48
	for code := readBytes(p.Memory, entry, prologueBytes); len(code) >= 7; code = code[1:] {
		switch {
		case string(code[:3]) == "\x48\x83\xec", string(code[:4]) == "\x48\x83\xc4\x80": // sub imm8; add -128
			return uint64(code[3])
		case string(code[:3]) == "\x48\x81\xec": // sub imm32
			return uint64(le.Uint32(code[3:]))
		case code[0] == 0xe8, code[0] == 0xc3 && code[1] == 0x55: // a call, or the next function
			return 0
		}
	}
	return 0
}
