package fs

import (
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const (
	headerBytes = 4096 // more than any request or answer has beside its data
	// maxSpares is how many goroutines of a connection wait to become readers. A new one would have to grow its stack.
	maxSpares = 64
)

// buffers hold the largest request or answer; smaller ones the most common.
var buffers = [...]bufferPool{
	{size: 2 * headerBytes}, {size: 128*dc.KiB + headerBytes}, {size: maxWriteBytes + headerBytes},
}

// A bufferPool has buffers of one size. Under the race detector it keeps the last one itself: a sync.Pool then drops
// every fourth, and each read of a request would pay for a quarter of the largest buffer.
type bufferPool struct {
	size int
	last atomic.Pointer[buffer]
	rest sync.Pool
}

// A buffer is borrowed from one of buffers.
type buffer struct {
	bytes []byte
	pool  *bufferPool
}

func borrow(size int) *buffer {
	i := 0
	for i < len(buffers)-1 && buffers[i].size < size {
		i++
	}
	if raceDetector {
		if b := buffers[i].last.Swap(nil); b != nil {
			return b
		}
	}
	if b, ok := buffers[i].rest.Get().(*buffer); ok {
		return b
	}
	return &buffer{make([]byte, buffers[i].size), &buffers[i]}
}

func (b *buffer) giveBack() {
	if !raceDetector || !b.pool.last.CompareAndSwap(nil, b) {
		b.pool.rest.Put(b)
	}
}

// serve takes requests and answers them, for as long as the connection needs this goroutine. The last reader starts
// another before it answers.
func (c *connection) serve() {
	r := newReader(c)
	for c.beginRead() {
		request, buf := r.receive()
		if request != nil && c.first != nil {
			c.first(headerOf(request).Opcode != opInit)
			c.first = nil
		}
		wanted, last := c.endRead(request)
		if request == nil {
			return
		}
		if last {
			c.addReader()
		}
		if wanted {
			c.answer(request)
		}
		buf.giveBack()
	}
}

func (c *connection) addReader() {
	select {
	case c.wakeSpare <- struct{}{}:
	default:
		c.served.Go(c.serve)
	}
}

// beginRead waits until a reader is wanted. It returns false if the goroutine is to end instead.
func (c *connection) beginRead() bool {
	for {
		c.mu.Lock()
		paused, wanted := c.paused, !c.paused && c.readers < c.maxReaders
		if wanted {
			c.readers++
		}
		c.mu.Unlock()
		if wanted || paused || !c.waitAsSpare() {
			return wanted
		}
	}
}

// waitAsSpare returns true when addReader has woken the goroutine.
func (c *connection) waitAsSpare() bool {
	defer c.spares.Add(-1)
	if c.spares.Add(1) > maxSpares {
		return false
	}
	select {
	case <-c.wakeSpare:
		return true
	case <-c.sparesEnded:
		return false
	}
}

// endRead tells whether the request is to be served, and whether no other reader is left.
func (c *connection) endRead(request []byte) (wanted, last bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.readers--
	return request != nil && c.admitLocked(headerOf(request)), c.readers == 0
}

// A reader receives requests for one goroutine. Its functions are made once, so that a request allocates nothing.
type reader struct {
	c        *connection
	blocking func(fd uintptr)
	polling  func(fd uintptr) (done bool)

	request []byte // in buf
	buf     *buffer
}

func newReader(c *connection) *reader {
	r := &reader{c: c}
	r.blocking, r.polling = func(fd uintptr) { r.read(fd) }, r.read
	return r
}

// receive gives nil when the connection has ended, or is paused.
func (r *reader) receive() (request []byte, buf *buffer) {
	if r.c.blocks { // Read would let in one reader at a time
		_ = r.c.raw.Control(r.blocking)
	} else {
		_ = r.c.raw.Read(r.polling)
	}
	request, buf = r.request, r.buf
	r.request, r.buf = nil, nil
	return request, buf
}

func (r *reader) read(fd uintptr) (done bool) {
	large := borrow(maxWriteBytes + headerBytes)
	n, err := readRequest(int(fd), large.bytes)
	if n > 32*headerBytes { // not worth a copy, which only keeps waiting requests from holding large buffers
		r.request, r.buf = large.bytes[:n], large
		return true
	}
	defer large.giveBack()
	if n > 0 {
		r.buf = borrow(n)
		r.request = r.buf.bytes[:copy(r.buf.bytes, large.bytes[:n])]
	} else if err != unix.EAGAIN {
		r.c.end()
	}
	return err != unix.EAGAIN
}

func readRequest(device int, buf []byte) (n int, err error) {
	for {
		if n, err = unix.Read(device, buf); err != unix.EINTR && err != unix.ENOENT {
			return n, err
		}
	}
}
