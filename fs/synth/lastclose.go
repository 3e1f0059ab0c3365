package synth

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

// closeScanWait bounds the search for other descriptors: /proc can block on a process that waits for this mount.
const closeScanWait = time.Second

// anyPosition is the position of a file whose writes do not tell where they leave it, such as a stream.
const anyPosition = -1

// A CloseTracker tells the last close(2) of a file that is open for writing from the other closes.
//
// FUSE sends the same FLUSH for every close, also when a child exits or a shell undoes a redirection. RELEASE follows
// only the last one, but close(2) neither waits for it nor reports its error. The kernel removes a descriptor from its
// table before it flushes, so the tracker looks in /proc for another descriptor of the file.
//
// It is not safe for concurrent use.
type CloseTracker struct {
	inode          uint64
	opener, writer uint32 // thread ids
	position       int64  // where the last write left the file
}

// NewCloseTracker returns the tracker of the node with this key, which the caller of ctx is opening.
func NewCloseTracker(ctx context.Context, key string) CloseTracker {
	return CloseTracker{inode: inode(key), opener: threadOf(ctx)}
}

// Wrote notes a write by the caller of ctx that has left the file at a position.
func (t *CloseTracker) Wrote(ctx context.Context, position int64) {
	t.writer, t.position = threadOf(ctx), position
}

// A SavedCloseTracker is a [CloseTracker] for the next daemon.
type SavedCloseTracker struct {
	Inode          uint64
	Opener, Writer uint32
	Position       int64
}

// Save describes t for [SavedCloseTracker.Restore].
func (t CloseTracker) Save() SavedCloseTracker {
	return SavedCloseTracker{t.inode, t.opener, t.writer, t.position}
}

// Restore continues the tracker that was saved.
func (s SavedCloseTracker) Restore() CloseTracker {
	return CloseTracker{s.Inode, s.Opener, s.Writer, s.Position}
}

// IsLast reports whether the flush of ctx is the last close. It looks at the opener, the last writer, and the caller
// with its children and ancestors. Descriptors of other processes, and of those that the daemon may not inspect, are
// missed. A separate open of the same file can be taken for this one, so Release must do what a flush has left undone.
func (t CloseTracker) IsLast(ctx context.Context) bool {
	caller := threadOf(ctx)
	return findsNone(func(search context.Context) bool { return t.heldAround(search, caller) })
}

// findsNone tells whether a search for a descriptor has come to its end in time, and without one.
func findsNone(find func(context.Context) bool) bool {
	search, cancel := context.WithTimeout(context.Background(), closeScanWait) // a signal does not end a close
	defer cancel()
	held := make(chan bool, 1)
	go func() { held <- find(search) }()
	select {
	case held := <-held:
		return !held && search.Err() == nil
	case <-search.Done():
		return false
	}
}

func threadOf(ctx context.Context) uint32 {
	v, _ := ctx.Value(visitKey{}).(visit)
	return v.pid
}

// matcher recognises the file's descriptors during a flush by caller.
func (t CloseTracker) matcher(caller uint32) func(Descriptor) bool {
	// The position tells separate opens apart. It is current only if the last write has returned.
	unknown := caller != t.writer || t.position == anyPosition
	return func(d Descriptor) bool {
		return d.Inode == t.inode && writes(d.Flags) && (unknown || d.Position == t.position)
	}
}

func (t CloseTracker) heldAround(ctx context.Context, caller uint32) bool {
	same := t.matcher(caller)
	seen := map[uint32]bool{0: true}
	holds := func(thread uint32) bool {
		first := !seen[thread]
		seen[thread] = true
		return first && HasDescriptor(ctx, thread, same)
	}
	if holds(t.opener) || holds(t.writer) || holds(caller) {
		return true
	}
	for _, child := range childrenOf(caller) {
		if holds(child) {
			return true
		}
	}
	opener, _, _ := processOf(t.opener)
	for range maxAncestors {
		process, parent, ok := processOf(caller)
		if !ok || process == opener { // nobody above the opener has inherited the file
			break
		}
		if holds(parent) {
			return true
		}
		caller = parent
	}
	return false
}

// heldSince looks at the processes that were started after the one with the id after. Any heir is among them.
func (t CloseTracker) heldSince(ctx context.Context, caller, after uint32) bool {
	const rounds = 2 // an heir may fork and exit during the first
	for range rounds {
		newest := newestProcess()
		if newest == after {
			break
		}
		entries, _ := os.ReadDir("/proc")
		for _, e := range entries {
			n, err := strconv.ParseUint(e.Name(), 10, 32)
			younger := uint32(n)-after-1 < newest-after // also when the ids have wrapped around
			if err == nil && younger && HasDescriptor(ctx, uint32(n), t.matcher(caller)) {
				return true
			}
		}
		after = newest
	}
	return false
}

// newestProcess returns the id that the kernel has given out last (proc_loadavg(5)).
func newestProcess() uint32 {
	text, _ := os.ReadFile("/proc/loadavg")
	id, _ := strconv.ParseUint(string(bytes.TrimSpace(text[bytes.LastIndexByte(text, ' ')+1:])), 10, 32)
	return uint32(id)
}

// childrenOf lists the child processes of all threads in the process of a thread.
func childrenOf(thread uint32) (children []uint32) {
	lists, _ := filepath.Glob(procPath(thread, "task/*/children")) // the pattern is valid
	for _, path := range lists {
		list, _ := os.ReadFile(path)
		for word := range bytes.FieldsSeq(list) {
			if pid, err := strconv.ParseUint(string(word), 10, 32); err == nil {
				children = append(children, uint32(pid))
			}
		}
	}
	return children
}
