package gateway

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
)

// strangers are the connections that have not logged in. Beyond maxStrangers, the source that has most of them loses
// its oldest. Refusing new ones would let a single machine lock everybody out with idle connections.
type strangers struct {
	mu  sync.Mutex
	all []*stranger // the oldest first
}

// A stranger is a connection that may send only maxStrangerBytes until it has logged in.
type stranger struct {
	net.Conn
	source netip.Prefix
	ctx    context.Context // ends when the connection has had its time, or must make room
	evict  context.CancelFunc
	known  atomic.Bool
	left   int // bytes; only the one reader uses it
}

func (s *strangers) add(conn net.Conn) *stranger {
	c := &stranger{Conn: conn, source: sourceOf(conn.RemoteAddr()), left: maxStrangerBytes}
	c.ctx, c.evict = context.WithTimeout(context.Background(), loginTimeout)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all = append(s.all, c); len(s.all) > maxStrangers {
		bySource, most := map[netip.Prefix]int{}, 0
		for _, other := range s.all {
			bySource[other.source]++
			most = max(most, bySource[other.source])
		}
		at := slices.IndexFunc(s.all, func(other *stranger) bool { return bySource[other.source] == most })
		s.all[at].evict()
		s.all = slices.Delete(s.all, at, at+1)
	}
	return c
}

func (s *strangers) remove(c *stranger) {
	c.evict()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = slices.DeleteFunc(s.all, func(other *stranger) bool { return other == c })
}

// sourceOf takes a network of IPv6 for one source, since one machine can have all its addresses.
func sourceOf(address net.Addr) netip.Prefix {
	from, _ := netip.ParseAddrPort(address.String())
	source, _ := from.Addr().Prefix(min(from.Addr().BitLen(), 64))
	return source
}

func (c *stranger) Read(b []byte) (int, error) {
	if c.known.Load() {
		return c.Conn.Read(b)
	} else if c.left == 0 {
		return 0, errors.New("the client has sent too much before logging in")
	}
	n, err := c.Conn.Read(b[:min(len(b), c.left)])
	c.left -= n
	return n, err
}
