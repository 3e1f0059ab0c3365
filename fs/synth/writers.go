package synth

import (
	"bytes"
	"context"
	"maps"
	"os"
	"slices"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// Writers are the processes that produce a request: the one that opened the file, those that wrote to it, and the
// ancestors between them, such as a shell that runs one command for each part. The kernel closes the files of a killed
// process as it does those of any other, so only /proc tells that a request may be half of one.
//
// It is safe for concurrent use.
type Writers struct {
	opener uint32
	newest uint32 // the youngest process at the open; 0 if the daemon cannot see the opener's descriptors

	mu        sync.Mutex
	thread    uint32 // of the last write
	processes map[uint32]bool
	killed    bool
	shared    bool // another process than the opener has closed the file
}

// NewWriters begins with the caller of ctx, which is opening the file.
func NewWriters(ctx context.Context) *Writers {
	opener := Process(ctx)
	w := &Writers{opener: opener, processes: map[uint32]bool{opener: true}}
	if HasDescriptor(context.Background(), threadOf(ctx), func(d Descriptor) bool { return d.Inode != 0 }) {
		w.newest = newestProcess()
	}
	return w
}

// Process gives the id of the caller's process, which all its threads share; 0 if the daemon cannot see it.
func Process(ctx context.Context) uint32 {
	process, _, _ := processOf(threadOf(ctx))
	return process
}

// Wrote notes a write by the caller of ctx.
func (w *Writers) Wrote(ctx context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	thread := threadOf(ctx)
	if thread == w.thread {
		return
	}
	w.thread = thread
	for range maxAncestors {
		process, parent, ok := processOf(thread)
		if !ok || w.processes[process] {
			return
		}
		w.processes[process], thread = true, parent
	}
}

// Closed notes a flush by the caller of ctx, and reports whether one of the writers has been killed.
func (w *Writers) Closed(ctx context.Context) (killed bool) {
	w.noteClose(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.killed = w.killed || wasKilled(threadOf(ctx)) && w.processes[Process(ctx)]
	return w.killed
}

// noteClose is enough in place of Closed while no request is being written.
func (w *Writers) noteClose(ctx context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.shared = w.shared || threadOf(ctx) != w.opener && Process(ctx) != w.opener
}

// IsLast is [CloseTracker.IsLast] for a request that must not end early. It is false if the daemon cannot see the
// opener's descriptors. Closed must have been told of every flush.
//
// An heir that is not near the caller, such as an orphan, has the file from a process that has closed it since. So the
// search is widened once any process but the opener has.
func (w *Writers) IsLast(ctx context.Context, t CloseTracker) bool {
	w.mu.Lock()
	shared, caller := w.shared, threadOf(ctx)
	w.mu.Unlock()
	return w.newest != 0 && caller != 0 && findsNone(func(search context.Context) bool {
		return t.heldAround(search, caller) || shared && t.heldSince(search, caller, w.newest)
	})
}

func errWriterKilled(path string) error {
	return dc.Errorf(dc.Invalid, "write", path,
		"a writer was killed before it closed the file, so the request may be incomplete; write it again")
}

// End reports whether one of the writers has been killed, and begins the next request.
func (w *Writers) End() (killed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	killed = w.killed
	w.killed, w.thread, w.processes = false, 0, map[uint32]bool{w.opener: true}
	return killed
}

// SavedWriters are [Writers] for the next daemon.
type SavedWriters struct {
	Opener, Thread uint32
	Processes      []uint32
	Killed         bool   `json:",omitempty"`
	Newest         uint32 `json:",omitempty"`
	Shared         bool   `json:",omitempty"`
}

// Save describes w for [SavedWriters.Restore].
func (w *Writers) Save() SavedWriters {
	w.mu.Lock()
	defer w.mu.Unlock()
	return SavedWriters{w.opener, w.thread, slices.Sorted(maps.Keys(w.processes)), w.killed, w.newest, w.shared}
}

// Restore continues the writers that were saved.
func (s SavedWriters) Restore() *Writers {
	w := &Writers{opener: s.Opener, thread: s.Thread, processes: map[uint32]bool{}, killed: s.Killed}
	w.newest, w.shared = s.Newest, s.Shared
	for _, process := range s.Processes {
		w.processes[process] = true
	}
	return w
}

// wasKilled tells whether a thread is closing its files because a signal ends its process.
func wasKilled(thread uint32) bool {
	// An exiting thread gives up its memory before its files. Any other must be left alone: reading its stat waits
	// for an execve, which may be waiting for this flush.
	if len(statusLine(thread, "VmSize")) > 0 {
		return false
	}
	stat, _ := os.ReadFile(procPath(thread, "stat"))
	return endedBySignal(stat)
}

// endedBySignal looks at the exit code in the content of /proc/PID/stat.
func endedBySignal(stat []byte) bool {
	const firstAfterName, exitCode = 3, 52 // fields of proc_pid_stat(5)
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) <= exitCode-firstAfterName {
		return false
	}
	code, _ := strconv.ParseUint(string(fields[exitCode-firstAfterName]), 10, 32)
	status := unix.WaitStatus(code)
	// Shells and the JVM catch a signal and exit with 128 plus its number.
	const caught, lastSignal = 128, 64
	return status.Signaled() || status.ExitStatus() > caught && status.ExitStatus() <= caught+lastSignal
}
