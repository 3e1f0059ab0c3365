package synth

import (
	"context"

	"missingos/fs/internal/caller"
)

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
	closer := threadOf(ctx)
	held := caller.Search(caller.CloseTimeout, func(search context.Context) bool { return t.heldAround(search, closer) })
	return held == caller.No // a search that has not finished may have missed one
}

// matcher recognises the file's descriptors during a flush by caller.
func (t CloseTracker) matcher(caller uint32) func(Descriptor) bool {
	// The position tells separate opens apart. It is current only if the last write has returned.
	unknown := caller != t.writer || t.position == anyPosition
	return func(d Descriptor) bool {
		return d.Inode == t.inode && writes(d.Flags) && (unknown || d.Position == t.position)
	}
}

func (t CloseTracker) heldAround(ctx context.Context, closer uint32) bool {
	same := t.matcher(closer)
	seen := map[uint32]bool{0: true}
	holds := func(thread uint32) bool {
		first := !seen[thread]
		seen[thread] = true
		return first && HasDescriptor(ctx, thread, same)
	}
	if holds(t.opener) || holds(t.writer) || holds(closer) {
		return true
	}
	for _, child := range caller.Children(closer) {
		if holds(child) {
			return true
		}
	}
	opener, _, _ := caller.StatusOf(t.opener).Process()
	for range maxAncestors {
		process, parent, ok := caller.StatusOf(closer).Process()
		if !ok || process == opener { // nobody above the opener has inherited the file
			break
		}
		if holds(parent) {
			return true
		}
		closer = parent
	}
	return false
}

// heldSince looks at the processes that were started after the one with the id after. Any heir is among them.
func (t CloseTracker) heldSince(ctx context.Context, closer, after uint32) bool {
	const rounds = 2 // an heir may fork and exit during the first
	for range rounds {
		newest := caller.NewestProcess()
		if newest == after {
			break
		}
		for _, process := range caller.Processes() {
			younger := process-after-1 < newest-after // also when the ids have wrapped around
			if younger && HasDescriptor(ctx, process, t.matcher(closer)) {
				return true
			}
		}
		after = newest
	}
	return false
}
