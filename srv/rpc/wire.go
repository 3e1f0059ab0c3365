package rpc

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"missingos/srv/dc"
)

// A wire is a TLS connection for small calls, to the port that gRPC serves; the handshake tells them apart (ALPN, RFC 7301). It carries messages: four
// bytes of length, big-endian, and so many bytes. The first is the address at which the caller listens, which may be empty. After that an empty one is a
// ping, which the server answers by the same; the others are frames (mux.go).
const (
	wireProtocol = "dc-mux/1"

	wireHeadBytes   = 4
	wireCallBytes   = 2 * muxQueueBytes // the largest message to a server
	wireAnswerBytes = 64 * dc.MiB       // and from one
	wireKeptBytes   = 2 * muxCallBytes  // a burst's buffer is not kept
	wireRecordBytes = 16 * dc.KiB       // TLS cuts what is longer into records

	wireHandshake = 3 * time.Second
	wirePing      = 5 * time.Second
	wireSilence   = 3 * wirePing // without a byte read, or without progress of a write: the other end is gone
)

type wire struct {
	conn *tls.Conn
	cork cork
	head [wireHeadBytes]byte // the reader's
	out  []byte              // the sender's
}

var errNoWire = errors.New("the node's version does not support multiplexed connections")

// dialWire connects and says where the caller listens. errNoWire: that node speaks only gRPC.
func dialWire(ctx context.Context, cfg MuxConfig) (*wire, error) {
	ctx, cancel := context.WithTimeout(ctx, wireHandshake)
	defer cancel()
	raw, err := cfg.Dial(ctx)
	if err != nil {
		return nil, err
	}
	settings := cfg.TLS.Clone()
	settings.NextProtos = cfg.Greet.offer(wireProtocol, "h2")
	under := &watchedConn{Conn: raw}
	w := &wire{conn: tls.Client(under, settings), cork: corkOf(raw)}
	if err = w.conn.HandshakeContext(ctx); err == nil && !isWire(w.conn.ConnectionState()) {
		err = errNoWire
	}
	if err == nil {
		err = cfg.Greet.run(ctx, w.conn, w.conn.ConnectionState(), under)
	}
	if err == nil {
		under.watch()
		err = w.send([]byte(cfg.Address))
	}
	if err != nil {
		w.close()
		return nil, err
	}
	return w, nil
}

// send writes one message, with one system call if it is small. One goroutine at a time may. After an error the wire is closed, so its reader ends too.
func (w *wire) send(message []byte) error {
	b := append(binary.BigEndian.AppendUint32(w.out[:0], uint32(len(message))), message...)
	if cap(b) <= wireKeptBytes {
		w.out = b
	}
	if len(b) > wireRecordBytes {
		w.cork.set(true)
		defer w.cork.set(false)
	}
	_, err := w.conn.Write(b)
	if err != nil {
		w.close()
	}
	return err
}

// receive reads one message, which is the caller's to keep.
func (w *wire) receive(limitBytes int) ([]byte, error) {
	if _, err := io.ReadFull(w.conn, w.head[:]); err != nil {
		return nil, err
	}
	size := int(binary.BigEndian.Uint32(w.head[:]))
	if size > limitBytes {
		return nil, fmt.Errorf("a message of %d bytes exceeds the limit of %d", size, limitBytes)
	}
	message := make([]byte, size)
	_, err := io.ReadFull(w.conn, message)
	return message, err
}

// close ends reads and writes under way. It does not block, as the farewell of TLS could: messages have lengths, so a cut shows without it.
func (w *wire) close() { _ = w.conn.NetConn().Close() }

// A watchedConn fails when the other end has been silent for wireSilence, or has taken nothing. It lies beneath TLS, so that a long message on a slow
// line counts as many signs of life.
type watchedConn struct {
	net.Conn
	watched       bool
	read, written time.Time // when each deadline was last moved
	closed        func()    // optional; set before the connection is shared
}

func (c *watchedConn) Close() error {
	if c.closed != nil {
		c.closed()
	}
	return c.Conn.Close()
}

// watch begins that. Until then deadlines are those of the handshake, or gRPC's business.
func (c *watchedConn) watch() { c.Conn, c.watched = newSocket(c.Conn), true }

// due tells whether a deadline is to be moved: doing it for every call would cost more than a small one does.
func (c *watchedConn) due(moved *time.Time) bool {
	if !c.watched || time.Since(*moved) < time.Second {
		return false
	}
	*moved = time.Now()
	return true
}

func (c *watchedConn) Read(b []byte) (int, error) {
	if c.due(&c.read) {
		_ = c.SetReadDeadline(c.read.Add(wireSilence)) // if that fails, so does the read
	}
	return c.Conn.Read(b)
}

func (c *watchedConn) Write(b []byte) (int, error) {
	if c.due(&c.written) {
		_ = c.SetWriteDeadline(c.written.Add(wireSilence))
	}
	return c.Conn.Write(b)
}
