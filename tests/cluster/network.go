package cluster

import (
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// A network carries the nodes' connections and breaks them on demand. Nodes are numbered from 1.
type network struct {
	number    int32
	memory    *memory // nil if it uses TCP
	mu        sync.Mutex
	changed   *sync.Cond
	addresses map[string]int // of listeners
	cut       map[[2]int]bool
	stalled   map[int]bool
	dropped   map[[2]int]bool // from the dialling node to the listening one
	delay     map[int]time.Duration
	conns     map[*conn]struct{}
}

func newNetwork() *network {
	n := &network{number: networks.Add(1), addresses: map[string]int{}, cut: map[[2]int]bool{}, stalled: map[int]bool{}, conns: map[*conn]struct{}{}}
	n.dropped, n.delay = map[[2]int]bool{}, map[int]time.Duration{}
	n.changed = sync.NewCond(&n.mu)
	if inBubble() {
		n.memory = &memory{listeners: map[string]*memoryListener{}, lastPort: 30000}
	}
	return n
}

// Clusters of this process so far.
var networks atomic.Int32

// host is an address of node i's own: its port can't be taken while it is down, by an outgoing connection (those are from 127.0.0.1) or another node.
func (n *network) host(i int) string {
	return fmt.Sprintf("127.%d.%d.%d", 1+os.Getpid()%254, n.number%256, i)
}

// listen gives node i a listener on a free port, or on the one it had.
func (n *network) listen(i int, address string) (net.Listener, error) {
	lis, err := n.bind(address)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.addresses[lis.Addr().String()] = i
	return lis, nil
}

func (n *network) bind(address string) (net.Listener, error) {
	if n.memory != nil {
		return n.memory.listen(address)
	}
	lis, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	return listener{lis.(*net.TCPListener)}, nil
}

// Dial opens a connection that no fault touches.
func (n *network) Dial(kind, address string) (net.Conn, error) {
	if n.memory != nil {
		return n.memory.dial(address)
	}
	return net.DialTimeout(kind, address, time.Second)
}

// A listener frees its port when it is closed. Closing alone leaves the socket listening until its last reference is
// gone, such as that of a child process between fork and exec, which can take long on an overloaded machine.
type listener struct{ *net.TCPListener }

func (l listener) Close() error {
	if raw, err := l.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = syscall.Shutdown(int(fd), syscall.SHUT_RDWR) }) // fails if it is closed
	}
	return l.TCPListener.Close()
}

// dialer opens connections from node i.
func (n *network) dialer(from int) func(network, address string) (net.Conn, error) {
	return func(kind, address string) (net.Conn, error) {
		n.mu.Lock()
		to := n.addresses[address]
		refused := n.cut[[2]int{from, to}]
		n.mu.Unlock()
		if refused {
			return nil, fmt.Errorf("connection from node %d to node %d is cut", from, to)
		}
		raw, err := n.Dial(kind, address)
		if err != nil {
			return nil, err
		}
		c := &conn{Conn: raw, net: n, from: from, to: to}
		n.mu.Lock()
		defer n.mu.Unlock()
		n.conns[c] = struct{}{}
		return c, nil
	}
}

// set changes what is broken and ends the connections that are cut now.
func (n *network) set(change func()) {
	n.mu.Lock()
	change()
	var dead []*conn
	for c := range n.conns {
		if n.cut[[2]int{c.from, c.to}] {
			dead = append(dead, c)
		}
	}
	n.changed.Broadcast()
	n.mu.Unlock()
	for _, c := range dead {
		_ = c.Close()
	}
}

// A conn is the dialling end of a connection.
type conn struct {
	net.Conn
	net      *network
	from, to int
	// Guarded by net.mu.
	closed bool
	held   []byte // written during a stall, and not yet passed on
}

func (c *conn) blockedLocked() bool {
	return c.net.stalled[c.from] || c.net.stalled[c.to] || c.net.dropped[[2]int{c.from, c.to}]
}

// pass waits while either end is stalled, or the connection's packets are dropped.
func (c *conn) pass() error {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	for !c.closed && c.blockedLocked() {
		c.net.changed.Wait()
	}
	if c.closed {
		return os.ErrClosed
	}
	return nil
}

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.net.mu.Lock()
	delay := c.net.delay[c.from] + c.net.delay[c.to]
	c.net.mu.Unlock()
	time.Sleep(delay)
	if perr := c.pass(); err == nil && perr != nil {
		return 0, perr
	}
	return n, err
}

// socketBytes is what a socket takes when the other end reads nothing.
const socketBytes = 64 << 10

func (c *conn) Write(b []byte) (int, error) {
	n := c.net
	n.mu.Lock()
	defer n.mu.Unlock()
	for !c.closed && (len(c.held) > 0 || c.blockedLocked()) {
		if len(c.held) < socketBytes {
			if len(c.held) == 0 {
				go c.release()
			}
			c.held = append(c.held, b...)
			return len(b), nil
		}
		n.changed.Wait()
	}
	n.mu.Unlock()
	defer n.mu.Lock()
	return c.Conn.Write(b)
}

// release passes on what is held when the stall is over. It ends with the connection at the latest.
func (c *conn) release() {
	for more := true; more && c.pass() == nil; {
		c.net.mu.Lock()
		b := c.held
		c.net.mu.Unlock()
		_, _ = c.Conn.Write(b) // a connection that has failed fails its next write too
		c.net.mu.Lock()
		c.held = c.held[len(b):]
		more = len(c.held) > 0
		c.net.changed.Broadcast()
		c.net.mu.Unlock()
	}
}

func (c *conn) Close() error {
	c.net.mu.Lock()
	c.closed = true
	delete(c.net.conns, c)
	c.net.changed.Broadcast()
	c.net.mu.Unlock()
	return c.Conn.Close()
}
