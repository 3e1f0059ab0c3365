package main

import (
	"os"
	"runtime/debug"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver"
)

// gcPercent is the collector's room, unless GOGC says otherwise. Most of a node's heap is Badger's buffers, which hold no pointers and are cheap to collect.
const gcPercent = 60

// limitMemory gives the collector a soft limit of half the machine's memory, unless GOMEMLIMIT says otherwise. Without one the arenas of many shards, which
// are mostly empty, make the collector wait for twice their size before it runs.
func limitMemory() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	if os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err == nil {
		memory := int64(info.Totalram) * int64(info.Unit)
		if limit := driver.OwnLimits().MemoryBytes; limit > 0 { // that of a container or a systemd unit
			memory = min(memory, limit)
		}
		debug.SetMemoryLimit(memory / 2)
	}
}
