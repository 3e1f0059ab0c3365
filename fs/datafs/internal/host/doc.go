// Package host has the two ways in which datafs reaches the kernel other than by FUSE. Package sim replaces them.
package host

import (
	"github.com/prometheus/procfs"

	"missingos/fs/internal/selfcall"
)

var (
	// Open opens a file of the daemon's own mount.
	Open = selfcall.Call.Open
	// Processes lists the processes whose mappings count.
	Processes = procfs.AllProcs
)
