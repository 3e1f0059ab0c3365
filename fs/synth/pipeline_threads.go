package synth

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc"
)

// One thread may write requests while another reads answers. A reader that gets ahead must then not see the end of
// the file, but it cannot simply block: the kernel holds the lock of the file offset during a read, and the writer
// needs it. So the read waits until another thread is blocked in the kernel, and then returns EINTR, which Python, Go
// and Java repeat.

const (
	// firstThreadWait replaces dc.TxnThreadWait until the descriptor is pipelined. It delays the end of the file for a
	// program that reads each single answer in a helper thread.
	firstThreadWait = 250 * time.Millisecond
	minThreadPoll   = 100 * time.Microsecond
	maxThreadPoll   = 20 * time.Millisecond
)

// A threadPair has the threads that last read and wrote a descriptor, or 0.
type threadPair struct {
	opener, reader, writer uint32

	yielded uint32 // the thread whose read last gave way to a blocked one
	wrote   bool   // there was a write since then
}

// separate tells whether the reader can expect writes from another thread of its process.
func (t threadPair) separate() bool {
	if t.reader == t.writer {
		return false
	}
	reading, _, ok := processOf(t.reader)
	writing, _, alive := processOf(t.writer)
	return ok && (!alive || reading == writing)
}

// dedicated is separate for a descriptor that has had one request at a time. Go, Node and thread pools make the calls
// of a sequential program from different threads, so only Python counts, with a file that its main thread has opened.
func (t threadPair) dedicated() bool {
	if t.reader == t.writer {
		return false
	}
	program, _ := os.Readlink(procPath(t.reader, "exe"))
	if !strings.HasPrefix(filepath.Base(program), "python") {
		return false
	}
	process, _, _ := processOf(t.reader)
	return process == t.opener && t.separate()
}

// awaitWriterLocked lets a read wait if another thread is likely to write.
func (h *pipeline[R]) awaitWriterLocked(ctx context.Context) error {
	switch {
	case !h.seekable():
	case (h.pipelined || h.caller == nil) && h.threads.separate():
		return h.awaitThreadLocked(ctx, dc.TxnThreadWait)
	case h.threads.dedicated():
		return h.awaitThreadLocked(ctx, firstThreadWait)
	}
	return nil
}

// awaitRunnerOrWriterLocked is awaitRunnerLocked for a reader that gives way to a writing thread. Otherwise the two
// would take turns, and every batch would have one request.
func (h *pipeline[R]) awaitRunnerOrWriterLocked(ctx context.Context) error {
	t := &h.threads
	for poll := minThreadPoll; ; poll = min(2*poll, maxThreadPoll) {
		exist, blocked := true, t.wrote && t.yielded == t.reader // a busy writer need not be looked for
		if !blocked {
			exist, blocked = otherThreads(t.reader)
		}
		if blocked {
			t.yielded, t.wrote = t.reader, false
			return dc.Interrupted
		}
		if !exist {
			return h.awaitRunnerLocked(ctx)
		}
		h.startLocked()
		if h.waitLocked(ctx.Done(), time.After(poll)) || ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// awaitThreadLocked returns dc.Interrupted once another thread of the caller's process seems to wait for the
// descriptor, or has used it. It returns nil after the limit, or if there is no other thread.
func (h *pipeline[R]) awaitThreadLocked(ctx context.Context, limit time.Duration) error {
	end := time.Now().Add(limit)
	for poll := minThreadPoll; time.Now().Before(end) && ctx.Err() == nil; poll = min(2*poll, maxThreadPoll) {
		exist, blocked := otherThreads(threadOf(ctx))
		if !exist || NonBlocking(ctx) {
			break
		}
		if blocked || h.waitLocked(ctx.Done(), time.After(poll)) {
			h.pipelined = true
			return dc.Interrupted
		}
	}
	return ctx.Err()
}

// otherThreads tells whether a thread's process has others, and whether one of them is in uninterruptible sleep.
func otherThreads(thread uint32) (exist, blocked bool) {
	tasks, _ := os.ReadDir(procPath(thread, "task"))
	for _, task := range tasks {
		id, _ := strconv.ParseUint(task.Name(), 10, 32)
		if uint32(id) != thread && bytes.HasPrefix(statusLine(uint32(id), "State"), []byte("D")) {
			return true, true
		}
	}
	return len(tasks) > 1, false
}
