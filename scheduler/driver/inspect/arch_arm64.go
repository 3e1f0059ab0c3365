package inspect

const (
	generalBytes = 34 * 8 // struct user_pt_regs
	sampleMask   = 1<<33 - 1
)

// DWARF, ptrace and perf all number the registers alike. See arch_amd64.go for the meaning of the lists.
var (
	generalPositions = []uint64{
		0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16,
		17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32,
	}
	sampleRegisters   = generalPositions
	argumentRegisters = generalPositions[:6]
)
