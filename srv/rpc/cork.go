package rpc

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// A cork holds back what is written to a TCP connection, short of full packets (tcp(7), TCP_CORK). TLS writes each record of a message by itself, and each would
// wake the reader, who can do nothing before the last. The zero cork does nothing.
type cork struct{ socket syscall.RawConn }

func corkOf(c net.Conn) (k cork) {
	if tcp, ok := c.(*net.TCPConn); ok {
		k.socket, _ = tcp.SyscallConn() // nil if that fails
	}
	return k
}

// set fails only on a connection that is closed, which its users find out.
func (k cork) set(on bool) {
	if k.socket == nil {
		return
	}
	value := 0
	if on {
		value = 1
	}
	_ = k.socket.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_CORK, value) })
}

// A corkedConn is a TLS connection that writes what takes several records under its cork.
type corkedConn struct {
	net.Conn
	cork cork
}

func (c corkedConn) Write(b []byte) (int, error) {
	if len(b) > 2*wireRecordBytes {
		c.cork.set(true)
		defer c.cork.set(false)
	}
	return c.Conn.Write(b)
}
