package inspect

const (
	generalBytes = 27 * 8   // struct user_regs_struct
	sampleMask   = 0xff01ff // all but the flags and the segment registers
)

var (
	// generalPositions gives, by DWARF number, the position of a register in the kernel's set.
	generalPositions = []uint64{10, 12, 11, 5, 13, 14, 4, 19, 9, 8, 7, 6, 3, 2, 1, 0, 16}
	// The DWARF numbers of the registers in a sample, and of the arguments of a system call.
	sampleRegisters   = []uint64{0, 3, 2, 1, 4, 5, 6, 7, 16, 8, 9, 10, 11, 12, 13, 14, 15}
	argumentRegisters = []uint64{5, 4, 1, 10, 8, 9}
)
