// Package inspect reads the stacks of processes on this machine, writes their core files, and removes the breakpoints
// that a debugger has left in them.
//
// The work is done by a helper process: the calling program, started again under another name. A process's memory and
// binaries are untrusted and may be served by the caller's own mount, so the caller never reads them. The helper has a
// memory limit, and ends when its caller gives up or dies.
//
// No thread is stopped or woken. The registers of a sleeping thread come from /proc, those of a running one from a
// perf_event_open(2) sample, and only a thread that is already stopped or frozen is read with ptrace(2).
package inspect
