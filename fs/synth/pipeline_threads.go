package synth

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"missingos/fs/internal/caller"
	"missingos/srv/dc"
)

// A Python script may write requests in one thread and read answers in another. A reader that gets ahead must not see
// the end of the file, but it cannot block either: the kernel holds the lock of the file offset during a read, and the
// writer needs it. So the read yields: it returns EINTR after a pause, and Python repeats it.
//
// No other program gets this. Node and C do not repeat the call, and Go and Node make the calls of a sequential
// program from different threads.

const (
	// firstThreadWait replaces dc.TxnThreadWait while the descriptor has had one request at a time.
	firstThreadWait = 250 * time.Millisecond
	minYieldPause   = 100 * time.Microsecond
	maxYieldPause   = 20 * time.Millisecond
)

// awaitsThread matches the kernel functions in which a thread sleeps in join, in a queue and in asyncio.
var awaitsThread = regexp.MustCompile(`futex|ep_poll|epoll`)

// A threadPair has the threads that opened, last read and last wrote a descriptor, or 0.
type threadPair struct {
	opener, reader, writer uint32

	// yielded is the sum of the pauses since a read or write last ended. It is not measured, so that the other thread
	// gets as many chances on a busy machine.
	yielded time.Duration
}

// returned notes the result of a read or write.
func (t *threadPair) returned(err error) {
	if !errors.Is(err, dc.Interrupted) {
		t.yielded = 0
	}
}

// sharedLocked tells whether the caller is a thread of Python, and another thread reads what it writes, or the reverse.
func (h *pipeline[R]) sharedLocked(ctx context.Context) bool {
	t, thread := &h.threads, threadOf(ctx)
	if t.reader == t.writer || !h.seekable() || NonBlocking(ctx) {
		return false
	}
	if program, known := caller.Program(thread); !known || !strings.HasPrefix(program, "python") {
		return false
	}
	other := t.writer
	if other == thread {
		other = t.reader
	}
	if other == 0 {
		return caller.StatusOf(thread).SingleThreaded() != caller.Yes
	}
	return caller.SameProcess(thread, other) == caller.Yes
}

// yieldLocked pauses, each time for longer, and returns dc.Interrupted.
func (h *pipeline[R]) yieldLocked(ctx context.Context) error {
	pause := min(h.threads.yielded/2, maxYieldPause)
	if h.threads.yielded += max(pause, minYieldPause); pause > minYieldPause {
		h.waitLocked(ctx.Done(), time.After(pause))
	}
	return dc.Interrupted
}

// expectsWriteLocked tells whether a read should yield to a thread that is likely to write. A wrong yes costs only
// time, since nothing changes unless that thread does write.
func (h *pipeline[R]) expectsWriteLocked(ctx context.Context) bool {
	t := &h.threads
	if !h.sharedLocked(ctx) {
		return false
	}
	if h.pipelined || h.caller == nil {
		return t.yielded < dc.TxnThreadWait
	}
	if main, _, _ := caller.StatusOf(t.reader).Process(); main != t.opener { // a pool of threads makes all calls
		return false
	}
	return t.yielded < firstThreadWait && !t.writerAwaitsReader()
}

// writerAwaitsReader recognizes a program that reads each answer in a helper thread: the writer waits for a lock or an
// event, and no thread runs that could wake it. The threads are not seen at one moment, so it looks twice.
func (t *threadPair) writerAwaitsReader() bool {
	for _, thread := range slices.Repeat(caller.Threads(t.reader), 2) {
		in, sleeps := caller.SleepsIn(t.reader, thread) // in doubt it runs
		if !sleeps && thread != t.reader || thread == t.writer && !awaitsThread.MatchString(in) {
			return false
		}
	}
	return true
}
