package synth

import (
	"context"
	"math"
	"sync"

	"missingos/fs/internal/caller"
	"missingos/srv/dc"
)

// replayBytes is how much of an answer before its last read can be read again.
const replayBytes = 64 * dc.KiB

// A replay gives positions to the answer of a [Conversation]. A program that finds a file seekable may read too much
// and seek back, as the shell's read and head(1) do. The answer begins wherever the first read after a write is.
type replay struct {
	from Reader
	key  string

	mu    sync.Mutex
	start int64 // the offset of kept
	kept  []byte
	fills bool // see seekEnd
}

func (r *replay) Read(ctx context.Context, dst []byte, off int64) (int, error) {
	if n, err := r.again(ctx, dst, off); n > 0 || err != nil {
		return n, err
	}
	n, err := r.from.Read(ctx, dst, off)
	if n > 0 && err == nil {
		n += r.fill(ctx, dst[n:], off+int64(n))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if drop := len(r.kept) - replayBytes; drop > replayBytes {
		r.kept, r.start = r.kept[:copy(r.kept, r.kept[drop:])], r.start+int64(drop)
	}
	r.kept = append(r.kept, dst[:n]...)
	return n, err
}

// seekEnd notes a seek to the end. A program that begins so, as tac(1) does, takes a short read for the end.
func (r *replay) seekEnd() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fills = r.fills || len(r.kept) == 0
}

// fill reads on for such a program, unless the answer pauses. The next read gets the end or the error again.
func (r *replay) fill(ctx context.Context, dst []byte, off int64) (n int) {
	r.mu.Lock()
	fills := r.fills && !NonBlocking(ctx)
	r.mu.Unlock()
	if fills && len(dst) > 0 {
		briefly, cancel := context.WithTimeout(ctx, fillWait)
		defer cancel()
		n, _ = readFull(briefly, r.from, dst, off, math.MaxInt64)
	}
	return n
}

// again reads what has been read before; 0 bytes if off is where the answer goes on.
func (r *replay) again(ctx context.Context, dst []byte, off int64) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.kept) == 0 {
		r.start = off
	}
	if end := r.start + int64(len(r.kept)); off < r.start || off > end {
		return 0, dc.Errorf(dc.Invalid, "read", PathOf(ctx, r.key),
			"an answer must be read in order: offset %d is outside %d to %d, the part that can be read now",
			off, r.start, end)
	}
	return copy(dst, r.kept[off-r.start:]), nil
}

// unread tells whether a thread has moved its descriptor of the file with a key back into what is kept, as shells do.
// The daemon is not told of a seek, and a POLL has no offset. A server's many descriptors are not searched.
func (r *replay) unread(thread uint32, key string) (behind bool) {
	const maxDescriptors = 32
	r.mu.Lock()
	start, end := r.start, r.start+int64(len(r.kept))
	r.mu.Unlock()
	ino, seen := inode(key), 0
	atEnd := end == start || caller.PollerHasDescriptor(thread, func(d Descriptor) bool {
		seen++
		behind = behind || d.Inode == ino && d.Position >= start && d.Position < end
		return d.Inode == ino && d.Position == end || seen > maxDescriptors
	}) == caller.Yes
	return behind && !atEnd
}

// reset forgets the answer, when a new request is written.
func (r *replay) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.kept, r.fills = nil, false
}
