package valuefile

import (
	"context"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
	"missingos/fs/synth"
	"missingos/srv/dc"
)

// FUSE tells neither which close(2) is the last nor which descriptor fstat(2) was called on, so /proc is asked. Where
// it has no answer the only cost is a needless wait.

const (
	// modeFlags are the flags by which two opens of one file are told apart.
	modeFlags = unix.O_ACCMODE | unix.O_APPEND

	maxDescriptors = 256 // of one process, after which the search is stopped
)

func callerOf(ctx context.Context) uint32 {
	p, _ := dc.PrincipalOf(ctx)
	return p.PID
}

// heldBy reports whether a thread is known to have the file open in the same way as h.
func (h *Handle) heldBy(thread uint32) bool {
	find := func(context.Context) bool { return findDescriptor(thread, synth.Inode(h.key), h.mode()) }
	return caller.Search(caller.DescriptorTimeout, find) == caller.Yes
}

func findDescriptor(thread uint32, inode uint64, mode uint32) bool {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	seen := 0
	return synth.HasDescriptor(ctx, thread, func(d synth.Descriptor) bool {
		if seen++; seen == maxDescriptors {
			stop()
		}
		return d.Inode == inode && d.Flags&modeFlags == mode
	})
}

func sameProcess(thread, other uint32) bool { return caller.SameProcess(thread, other) == caller.Yes }

func singleThreaded(thread uint32) bool {
	return caller.StatusOf(thread).SingleThreaded() == caller.Yes
}
