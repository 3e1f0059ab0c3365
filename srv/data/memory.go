package data

import (
	"math"
	"runtime/debug"
)

// fitInMemory returns how many things of sizeBytes fit into one of so many parts of the process's memory limit, which
// dcd derives from the machine and its cgroup. It is 0 without a limit.
func fitInMemory(sizeBytes, parts int64) int {
	limit := debug.SetMemoryLimit(-1) // only reads it
	if limit == math.MaxInt64 {
		return 0
	}
	return int(limit / parts / sizeBytes)
}
