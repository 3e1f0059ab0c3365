package fs

import (
	"bytes"
	"context"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dc/retry"
)

// Go polls each file right after opening it, in a call that its whole runtime can wait for. So a connection that is to
// be suspended first stops answering opens, and goes on until the polls of the last ones are over.

const (
	// pollQuiet is after how long without a poll or an open no further poll is expected.
	pollQuiet = 50 * time.Millisecond
	// maxPollWait bounds the wait for that. A connection that has had no poll for as long does not wait at all.
	maxPollWait = time.Second
)

// polling is the part of a connection that serves POLL.
type polling struct {
	poll func(*synth.PollIn) (events uint32) // nil: go-fuse refuses the first POLL, and no other comes

	polledAt   atomic.Int64 // by leaseclock
	opens      atomic.Int64 // that are being served
	parksOpens bool         // guarded by connection.mu
}

// answerPoll serves a request that go-fuse does not pass on.
func (c *connection) answerPoll(h *fuse.InHeader) {
	var m struct {
		header    fuse.OutHeader
		events, _ uint32
	}
	m.header = fuse.OutHeader{Length: uint32(unsafe.Sizeof(m)), Unique: h.Unique}
	m.events = c.poll((*synth.PollIn)(unsafe.Pointer(h)))
	_ = c.send(bytesOf(&m)) // it fails if nobody waits for it any more
	c.polledAt.Store(int64(leaseclock.Now()))
	c.finish(h)
}

func isOpen(h *fuse.InHeader) bool { return h.Opcode == opOpen || h.Opcode == opCreate }

// parkOpen leaves an open to the next daemon, if finishPolls has begun.
func (c *connection) parkOpen(request []byte) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if unique := headerOf(request).Unique; c.parksOpens {
		c.parked[unique] = &parkedRequest{bytes.Clone(request), c.pending[unique].interrupted}
		delete(c.pending, unique)
	}
	return c.parksOpens
}

// finishPolls precedes drain, and needed means the same.
func (c *connection) finishPolls(ctx context.Context, needed func() bool) {
	began := leaseclock.Now()
	if c.poll == nil || began-time.Duration(c.polledAt.Load()) > maxPollWait {
		return
	}
	c.mu.Lock()
	c.parksOpens = true
	c.mu.Unlock()
	for busy := began; !needed() && retry.Sleep(ctx, drainPoll); {
		now := leaseclock.Now()
		if busy = max(busy, time.Duration(c.polledAt.Load())); c.opens.Load() > 0 {
			busy = now
		}
		if now-busy > pollQuiet || now-began > maxPollWait {
			return
		}
	}
}

// serveOpens undoes finishPolls, since the daemon's own call may be among the parked opens or wait for one.
func (c *connection) serveOpens() {
	var opens []parkedRequest
	c.mu.Lock()
	for unique, p := range c.parked {
		if c.parksOpens && isOpen(headerOf(p.Bytes)) {
			opens = append(opens, *p)
			delete(c.parked, unique)
		}
	}
	c.parksOpens = false
	c.mu.Unlock()
	for _, p := range opens {
		c.replay(p)
	}
}
