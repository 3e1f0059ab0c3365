package unwind

import "debug/elf"

// Machine is the architecture whose programs are understood.
const Machine = elf.EM_AARCH64

// The keys of [Registers] for the frame pointer, the stack pointer and the program counter.
const FP, SP, PC = 29, 31, 32

const (
	hasLinkRegister = true
	linkRegister    = 30
	addressMask     = 1<<48 - 1 // removes a pointer authentication code
)

func (p *Process) decodeCallBefore(addr uint64) (target uint64, ok bool) {
	instruction := uint32(p.word(addr - 4))
	if instruction>>26 == 0b100101 { // bl
		return addr - 4 + uint64(int32(instruction<<6)>>4), true
	}
	return 0, instruction&0xfffffc1f == 0xd63f0000 // blr
}

// localBytes is 0, because the offsets of the saved registers usually include the local variables.
func (p *Process) localBytes(uint64) uint64 { return 0 }
