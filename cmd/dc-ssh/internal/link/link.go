// Package link has what both ends of the connection between a gateway and the task of a session need.
package link

import (
	"cmp"
	"io"
	"net"
	"sync"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/sshwire"
)

// LimitSilence makes a connection fail when the other machine has not answered for [sshwire.LinkTimeout].
func LimitSilence(c *net.TCPConn) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) {
		timeout := int(sshwire.LinkTimeout.Milliseconds())
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, timeout)
	})
	probes := net.KeepAliveConfig{Enable: true, Idle: sshwire.LinkTimeout / 2, Interval: sshwire.LinkTimeout / 6}
	return cmp.Or(closed, err, c.SetKeepAliveConfig(probes))
}

// A Stream is a channel of SSH, or a connection of TCP or TLS.
type Stream interface {
	io.ReadWriteCloser
	CloseWrite() error
}

// Relay copies in both directions between a channel and the server that it leads to, and closes both. closed says when
// the peer has closed the channel, which a read cannot tell from the end of its input.
func Relay(channel, server Stream, closed <-chan struct{}) {
	var upstream sync.WaitGroup
	defer upstream.Wait()
	answered := make(chan struct{})
	upstream.Go(func() {
		if _, err := io.Copy(server, channel); err == nil {
			_ = server.CloseWrite()
		}
		select {
		case <-answered:
		case <-closed:
		}
		_, _ = channel.Close(), server.Close()
	})
	if _, err := io.Copy(channel, server); err != nil {
		_ = channel.Close()
	} else {
		_ = channel.CloseWrite()
	}
	close(answered)
}
