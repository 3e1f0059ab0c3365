package main

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"

	"golang.org/x/net/http2"
)

// A client of HTTP/2 may send a stream's whole window at once, and net/http keeps that until the task reads it. It has
// one size for all windows. So it is given the largest, and a windowedConn tells the client a smaller one, which grows
// while the node has memory for that (docs/design/ingress.md#unread-bytes).

const (
	// firstWindowBytes is what the protocol allows before any SETTINGS. MaxRequests of them are 256 MiB.
	firstWindowBytes = 1<<16 - 1
	maxWindowBytes   = 1 << 20
	// windowBudgetBytes is by how much all windows of a node together may grow. Beyond it they keep their sizes.
	windowBudgetBytes = 64 << 20
	// maxWindows is how many streams a connection may have, with those that net/http has yet to refuse or ignores after
	// a GOAWAY. One with more is closed.
	maxWindows = 16 * maxStreams

	frameHeaderBytes = 9
)

var (
	errBeyondWindow   = errors.New("the client has sent more than the window of its stream")
	errTooManyWindows = errors.New("the client has opened too many streams")
)

// A budget is memory that the requests of a node share.
type budget struct {
	mu   sync.Mutex
	free int
}

// take returns how many of the bytes it has taken.
func (b *budget) take(bytes int) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	bytes = min(bytes, b.free)
	b.free -= bytes
	return bytes
}

func (b *budget) give(bytes int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.free += bytes
}

// A windowedListener wraps the connections of a listener for TCP or TLS.
type windowedListener struct {
	net.Listener
	budget *budget
}

func (l windowedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	windowed := newWindowedConn(c.(halfCloser), l.budget)
	if secure, ok := c.(*tls.Conn); ok {
		return windowedTLSConn{windowed, secure}, nil
	}
	return windowed, nil
}

type halfCloser interface {
	net.Conn
	CloseWrite() error
}

// A windowedTLSConn has the methods by which net/http recognizes TLS.
type windowedTLSConn struct {
	*windowedConn
	handshaker
}

type handshaker interface {
	HandshakeContext(context.Context) error
	ConnectionState() tls.ConnectionState
}

// A windowedConn is a client's connection. It passes HTTP/1 unchanged.
type windowedConn struct {
	halfCloser
	budget *budget

	// Only Read uses these.
	preface    string // what is still to come of it
	readsHTTP1 bool
	in         frameScanner

	// Only Write uses these.
	hasWritten, writesHTTP1 bool
	out                     frameScanner

	mu      sync.Mutex
	windows map[uint32]window // by stream; nil after Close
}

// A window belongs to a request with a body, until its stream is closed.
type window struct {
	open  int // bytes that the client may still send
	grown int // bytes that are taken from the budget
}

func newWindowedConn(c halfCloser, b *budget) *windowedConn {
	return &windowedConn{halfCloser: c, budget: b, preface: http2.ClientPreface, windows: map[uint32]window{}}
}

func (c *windowedConn) Read(p []byte) (int, error) {
	n, err := c.halfCloser.Read(p)
	for rest := c.skipPreface(p[:n]); len(rest) > 0; {
		scanned, f, complete := c.in.scan(rest)
		rest = rest[scanned:]
		if !complete {
			break
		}
		if err := c.received(f); err != nil {
			return 0, err
		}
	}
	return n, err
}

// skipPreface returns the part of p that belongs to frames.
func (c *windowedConn) skipPreface(p []byte) []byte {
	n := min(len(p), len(c.preface))
	if c.readsHTTP1 || !strings.HasPrefix(c.preface, string(p[:n])) {
		c.readsHTTP1 = true
		return nil
	}
	c.preface = c.preface[n:]
	return p[n:]
}

// received comes before net/http sees the client's frame.
func (c *windowedConn) received(f frame) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	w, known := c.windows[f.stream]
	switch {
	case c.windows == nil:
		return net.ErrClosed
	case !known && (f.kind != http2.FrameHeaders || f.endsStream):
		return nil
	case !known && len(c.windows) == maxWindows:
		return errTooManyWindows
	case !known:
		w.open = firstWindowBytes
	case f.kind == http2.FrameRSTStream:
		c.closeWindowLocked(f.stream)
		return nil
	case f.kind == http2.FrameData && f.length > w.open:
		return errBeyondWindow
	case f.kind == http2.FrameData:
		w.open -= f.length
	}
	if f.endsStream { // the response may take long
		unused := min(w.open, w.grown)
		c.budget.give(unused)
		w = window{grown: w.grown - unused}
	}
	c.windows[f.stream] = w
	return nil
}

func (c *windowedConn) Write(p []byte) (int, error) {
	if !c.hasWritten && len(p) > 0 {
		c.hasWritten = true
		c.writesHTTP1 = len(p) < frameHeaderBytes || http2.FrameType(p[3]) != http2.FrameSettings
		if !c.writesHTTP1 {
			p = withFirstWindow(p)
		}
	}
	if c.writesHTTP1 {
		return c.halfCloser.Write(p)
	}
	n, err := c.halfCloser.Write(c.withGrowth(p))
	return min(n, len(p)), err
}

// withFirstWindow changes the size of windows in net/http's first write, which begins with its whole SETTINGS.
func withFirstWindow(p []byte) []byte {
	const settingBytes = 6
	p = slices.Clone(p)
	end := min(len(p), frameHeaderBytes+int(binary.BigEndian.Uint32(p)>>8))
	for rest := p[frameHeaderBytes:end]; len(rest) >= settingBytes; rest = rest[settingBytes:] {
		if http2.SettingID(binary.BigEndian.Uint16(rest)) == http2.SettingInitialWindowSize {
			binary.BigEndian.PutUint32(rest[2:], firstWindowBytes)
		}
	}
	return p
}

// withGrowth adds a second WINDOW_UPDATE behind each one of net/http whose window grows.
func (c *windowedConn) withGrowth(p []byte) []byte {
	var out []byte
	copied := 0
	for at := 0; at < len(p); {
		scanned, f, complete := c.out.scan(p[at:])
		at += scanned
		if !complete {
			break
		}
		if growth := c.sending(f); growth > 0 {
			out = append(out, p[copied:at]...)
			out = append(out, 0, 0, 4, byte(http2.FrameWindowUpdate), 0)
			out = binary.BigEndian.AppendUint32(out, f.stream)
			out = binary.BigEndian.AppendUint32(out, uint32(growth))
			copied = at
		}
	}
	if out == nil {
		return p
	}
	return append(out, p[copied:]...)
}

// sending comes before the client sees a frame of net/http, and returns by how much that stream's window grows. It
// grows by what the task has taken, so it doubles with each round trip, and a stream that sends little holds little.
func (c *windowedConn) sending(f frame) (growth int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w, known := c.windows[f.stream]
	switch {
	case !known:
	case f.kind == http2.FrameRSTStream || f.endsStream:
		c.closeWindowLocked(f.stream)
	case f.kind == http2.FrameWindowUpdate:
		growth = c.budget.take(min(f.increment, maxWindowBytes-firstWindowBytes-w.grown))
		c.windows[f.stream] = window{open: w.open + f.increment + growth, grown: w.grown + growth}
	}
	return growth
}

func (c *windowedConn) closeWindowLocked(stream uint32) {
	c.budget.give(c.windows[stream].grown)
	delete(c.windows, stream)
}

func (c *windowedConn) Close() error {
	c.mu.Lock()
	for stream := range c.windows {
		c.closeWindowLocked(stream)
	}
	c.windows = nil
	c.mu.Unlock()
	return c.halfCloser.Close()
}

// A frame is what windows need to know of one (RFC 9113, 4.1).
type frame struct {
	kind       http2.FrameType
	stream     uint32
	length     int
	endsStream bool
	increment  int // of a WINDOW_UPDATE
}

// A frameScanner finds the frames in one direction of a connection, however that is cut into reads or writes.
type frameScanner struct {
	start [frameHeaderBytes + 4]byte // of the present frame
	seen  int                        // bytes of it
}

// scan takes bytes of p up to the end of the present frame. It returns that frame if it is complete.
func (s *frameScanner) scan(p []byte) (n int, _ frame, complete bool) {
	copy(s.start[min(s.seen, len(s.start)):], p)
	// The length may be that of an earlier frame while the header is incomplete, but then all of p is taken anyway.
	length := int(binary.BigEndian.Uint32(s.start[:]) >> 8)
	n = min(len(p), frameHeaderBytes+length-s.seen)
	s.seen += n
	if s.seen < frameHeaderBytes+length {
		return n, frame{}, false
	}
	s.seen = 0
	const reservedBit = 1 << 31
	kind, flags := http2.FrameType(s.start[3]), http2.Flags(s.start[4])
	return n, frame{
		kind: kind, length: length, stream: binary.BigEndian.Uint32(s.start[5:]) &^ reservedBit,
		endsStream: (kind == http2.FrameData || kind == http2.FrameHeaders) && flags.Has(http2.FlagDataEndStream),
		increment:  int(binary.BigEndian.Uint32(s.start[frameHeaderBytes:]) &^ reservedBit),
	}, true
}
