package proxy

import (
	"errors"
	"io"
	"net"
	"time"
)

const (
	dialTimeout      = 3 * time.Second
	handshakeTimeout = 10 * time.Second // up to the server's status
	bufferBytes      = 32 << 10
)

// A leg is one of the two connections that make up a relayed one.
type leg struct {
	stream interface {
		io.ReadWriter
		CloseWrite() error
	}
	socket *net.TCPConn // the stream itself, or what is below its TLS
}

// dial connects in a namespace; nil is the host's.
func dial(in namespace, network, address string) (*net.TCPConn, error) {
	c, err := (&net.Dialer{Timeout: dialTimeout, Control: in}).Dial(network, address)
	if err != nil {
		return nil, err
	}
	resetOnClose(c.(*net.TCPConn))
	return c.(*net.TCPConn), nil
}

// resetOnClose holds for a connection until all that it is to send has been written. So a transfer that is cut short,
// even by the death of the proxy, does not look complete.
func resetOnClose(c *net.TCPConn) { _ = c.SetLinger(0) }

func flushOnClose(c *net.TCPConn) { _ = c.SetLinger(-1) }

// relay copies in both directions, passes on the end of each, and closes both legs.
func relay(a, b leg) {
	closeBoth := func() {
		a.socket.Close()
		b.socket.Close()
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		if pipe(a, b) != nil {
			closeBoth()
		}
	}()
	if pipe(b, a) != nil {
		closeBoth()
	}
	<-done
	closeBoth()
}

// pipe copies one direction, and gives the error of reading. If writing fails, the other direction still passes on
// what that peer has sent.
func pipe(to, from leg) error {
	for buffer := make([]byte, bufferBytes); ; {
		n, err := from.stream.Read(buffer)
		if n > 0 {
			if _, err := to.stream.Write(buffer[:n]); err != nil {
				return nil
			}
		}
		if err == io.EOF {
			if to.stream.CloseWrite() == nil {
				flushOnClose(to.socket)
			}
			return nil
		} else if err != nil {
			return err
		}
	}
}

// A transport is the connection below TLS.
type transport struct{ net.Conn }

var errTruncated = errors.New("the connection ended without the peer's close_notify")

// Read keeps package tls from taking the end of the TCP stream, which anybody on the way can forge, for the peer's.
func (t transport) Read(b []byte) (int, error) {
	n, err := t.Conn.Read(b)
	if err == io.EOF {
		err = errTruncated
	}
	return n, err
}

// SetWriteDeadline does nothing. Package tls would give close_notify five seconds, and so break the end of a transfer
// whose reader pauses.
func (transport) SetWriteDeadline(time.Time) error { return nil }
