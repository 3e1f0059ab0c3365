package web

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
)

// connections keeps the open connections within MaxConnections. It makes room for a new one by closing an old one, so
// callers who hold many open cannot keep a health check waiting.
type connections struct {
	mu    sync.Mutex
	open  map[net.Conn]*connection
	clock uint64 // counts events, to order them
}

type connection struct {
	cancel  context.CancelFunc // ends a request that waits for its turn
	used    uint64             // the clock at its latest event
	running bool               // its request is one of MaxRequests, which are far fewer than MaxConnections
}

type connectionKey struct{}

// add is the server's ConnContext.
func (cs *connections) add(ctx context.Context, conn net.Conn) context.Context {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if len(cs.open) >= MaxConnections {
		var oldest net.Conn
		for other, c := range cs.open {
			if !c.running && (oldest == nil || c.used < cs.open[oldest].used) {
				oldest = other
			}
		}
		if oldest != nil {
			cs.remove(oldest)
			if secure, ok := oldest.(*tls.Conn); ok { // its Close would wait to send an alert
				oldest = secure.NetConn()
			}
			_ = oldest.Close()
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	c := &connection{cancel: cancel}
	cs.touch(c)
	cs.open[conn] = c
	return context.WithValue(ctx, connectionKey{}, c)
}

// changed is the server's ConnState.
func (cs *connections) changed(conn net.Conn, state http.ConnState) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	switch c := cs.open[conn]; {
	case c == nil: // closed to make room
	case state == http.StateClosed || state == http.StateHijacked:
		cs.remove(conn)
	default:
		cs.touch(c)
	}
}

// setRunning says whether the request of ctx is running, which protects its connection.
func (cs *connections) setRunning(ctx context.Context, running bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c, ok := ctx.Value(connectionKey{}).(*connection); ok {
		c.running = running
		cs.touch(c)
	}
}

func (cs *connections) touch(c *connection) {
	cs.clock++
	c.used = cs.clock
}

func (cs *connections) remove(conn net.Conn) {
	cs.open[conn].cancel()
	delete(cs.open, conn)
}
