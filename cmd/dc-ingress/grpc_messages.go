package main

import (
	"bytes"
	"io"
	"sync"
)

const (
	// maxReplayBytes is how much of a call is kept until the task answers. Beyond it, a refused call is not sent again.
	maxReplayBytes = 128 << 10
	// Nor is one of over ownReplayBytes for which the rest does not fit into the node's replayBudgetBytes.
	ownReplayBytes, replayBudgetBytes = 4 << 10, 32 << 20
)

// messages is the body of a call, which may pause for any time. A goroutine reads it, because net/http reports the end
// of a call only when closing the body has interrupted its read, and the next attempt still needs the body.
type messages struct {
	body   io.Closer
	ended  chan struct{}
	chunks chan []byte // closed after err is set
	err    error
	reader sync.WaitGroup
	budget *budget // for kept; nil means no limit

	mu        sync.Mutex
	kept      []byte
	taken     int // from budget
	forgotten bool
}

func readMessages(body io.ReadCloser) *messages {
	m := &messages{body: body, ended: make(chan struct{}), chunks: make(chan []byte)}
	m.reader.Go(func() {
		defer close(m.chunks)
		buffer := copyBuffers.Get()
		defer copyBuffers.Put(buffer)
		for m.err == nil {
			var n int
			if n, m.err = body.Read(buffer); n > 0 {
				select {
				case m.chunks <- bytes.Clone(buffer[:n]):
				case <-m.ended:
					m.err = io.ErrClosedPipe
				}
			}
		}
	})
	return m
}

// end drops the rest, and waits for the goroutine.
func (m *messages) end() {
	close(m.ended)
	m.body.Close()
	m.reader.Wait()
	m.forget()
}

func (m *messages) keep(chunk []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	size := len(m.kept) + len(chunk)
	if m.forgotten || size > maxReplayBytes {
		m.forgetLocked()
		return
	}
	if needed := size - ownReplayBytes; needed > 0 && m.budget != nil {
		m.taken += m.budget.take(needed - m.taken)
		if m.taken < needed {
			m.forgetLocked()
			return
		}
	}
	m.kept = append(m.kept, chunk...)
}

func (m *messages) forget() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.forgetLocked()
}

func (m *messages) forgetLocked() {
	if m.taken > 0 {
		m.budget.give(m.taken)
	}
	m.kept, m.taken, m.forgotten = nil, 0, true
}

func (m *messages) canReplay() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !m.forgotten
}

// fromStart returns the body for an attempt. The previous one must no longer be read.
func (m *messages) fromStart() io.ReadCloser {
	m.mu.Lock()
	defer m.mu.Unlock()
	closed := make(chan struct{})
	return &messageReader{m, m.kept, closed, sync.OnceFunc(func() { close(closed) })}
}

type messageReader struct {
	from   *messages
	rest   []byte
	closed chan struct{}
	close  func()
}

func (r *messageReader) Read(p []byte) (int, error) {
	if len(r.rest) == 0 {
		select {
		case <-r.closed:
			return 0, io.ErrClosedPipe
		case r.rest = <-r.from.chunks:
		}
		if r.rest == nil {
			return 0, r.from.err
		}
		r.from.keep(r.rest)
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

func (r *messageReader) Close() error {
	r.close()
	return nil
}
