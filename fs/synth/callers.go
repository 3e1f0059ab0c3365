package synth

import (
	"context"

	"missingos/fs/internal/caller"
)

// A Descriptor is what proc_pid_fdinfo(5) says of an open file: its Inode (0 before Linux 5.14), Flags and Position.
type Descriptor = caller.Descriptor

// HasDescriptor reports whether a thread has a descriptor that matches. It is false for a process that is gone or that
// the daemon may not inspect, and once ctx has ended. It sends no request to this mount.
func HasDescriptor(ctx context.Context, thread uint32, matches func(Descriptor) bool) bool {
	return caller.HasDescriptor(ctx, thread, matches) == caller.Yes
}

// Opening returns the flags of open(2), if the caller is known to be in that call. A [Stater] can tell the permission
// check of an open from stat(2) by it, for which the kernel sends the same request. The kernel keeps the size from both
// answers, so it may be left out only if the open truncates and nobody else has the inode (see [Parallel]).
func Opening(ctx context.Context) (flags uint32, ok bool) {
	return caller.CallNow(threadOf(ctx)).Opens()
}

// Process gives the id of the caller's process, which all its threads share; 0 if the daemon cannot see it.
func Process(ctx context.Context) uint32 {
	process, _, _ := caller.StatusOf(threadOf(ctx)).Process()
	return process
}

// Groups reads the supplementary groups of a process. One that the daemon cannot see has none.
func Groups(pid uint32) []uint32 { return caller.StatusOf(pid).Groups() }

func threadOf(ctx context.Context) uint32 {
	v, _ := ctx.Value(visitKey{}).(visit)
	return v.pid
}
