package gateway

import (
	"errors"
	"io"
	"net"
	"runtime"
	"runtime/metrics"
	"sync/atomic"

	"golang.org/x/crypto/ssh"

	"missingos/srv/dc"
)

// The SSH library keeps each unread packet in allocations of its own, so a window that is filled with single bytes
// takes fifty times its size. It offers no way to see or limit that. But a packet takes at least two thirds as much on
// the wire, so the bytes that have arrived and were not read from a channel tell whose connections fill the heap.

// lookEveryBytes is how much arrives between two looks at the heap.
const lookEveryBytes = dc.MiB

// maxLiveBytes is the live heap beyond which a user is disconnected. It is below heapLimitBytes.
var maxLiveBytes uint64 = 700 * dc.MiB

var errMemory = errors.New("the gateway is out of memory, and most unread data is this user's")

func liveBytes() uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

// freeMemory ends the connections of the user with most unread bytes, if the heap is too large.
func (s *server) freeMemory() {
	if liveBytes() <= maxLiveBytes {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	unread, most := map[string]int64{}, ""
	for c := range s.open {
		user := c.request.Login.User
		if unread[user] += c.unreadBytes.Load(); unread[user] > unread[most] {
			most = user
		}
	}
	var theirs []*connection
	for c := range s.open {
		if c.request.Login.User == most && !c.dropped {
			theirs = append(theirs, c)
		}
	}
	if len(theirs) == 0 { // their memory is about to be free
		return
	}
	if runtime.GC(); liveBytes() <= maxLiveBytes { // the figure was that of the last collection
		return
	}
	s.log.Warn("out of memory: disconnecting the user with most unread data", "user", most, "bytes", unread[most])
	for _, c := range theirs {
		c.dropped = true
		c.end(errMemory)
		c.conn.Close()
	}
}

// A countedSocket adds what arrives to a login's unread bytes.
type countedSocket struct {
	net.Conn
	of *login
}

func (c countedSocket) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.of.unreadBytes.Add(int64(n))
	if all := c.of.receivedBytes.Add(int64(n)); all%lookEveryBytes < int64(n) {
		c.of.freeMemory()
	}
	return n, err
}

// A countedChannel subtracts what is read from it.
type countedChannel struct {
	ssh.Channel
	unreadBytes *atomic.Int64
}

func (c countedChannel) Read(p []byte) (int, error) {
	return countedStream{c.Channel, c.unreadBytes}.Read(p)
}

func (c countedChannel) Stderr() io.ReadWriter {
	return countedStream{c.Channel.Stderr(), c.unreadBytes}
}

type countedStream struct {
	io.ReadWriter
	unreadBytes *atomic.Int64
}

func (c countedStream) Read(p []byte) (int, error) {
	n, err := c.ReadWriter.Read(p)
	c.unreadBytes.Add(int64(-n))
	return n, err
}

// A countedOffer becomes a countedChannel.
type countedOffer struct {
	ssh.NewChannel
	unreadBytes *atomic.Int64
}

func (c countedOffer) Accept() (ssh.Channel, <-chan *ssh.Request, error) {
	channel, requests, err := c.NewChannel.Accept()
	return countedChannel{channel, c.unreadBytes}, requests, err
}

// A countedLink opens countedChannels to a task.
type countedLink struct {
	ssh.Conn
	unreadBytes *atomic.Int64
}

func (c countedLink) OpenChannel(name string, data []byte) (ssh.Channel, <-chan *ssh.Request, error) {
	channel, requests, err := c.Conn.OpenChannel(name, data)
	return countedChannel{channel, c.unreadBytes}, requests, err
}
