package local

import (
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"
)

// The ports that nodes are given begin here, above what Debian's packages listen on.
const firstPort = 20_000

// Web ports lie between this and firstPort, so that none takes the peer port of a node that is down.
const firstWebPort = 12_000

// The search for a port begins one further after each portStep. A random choice would now and then take the port of
// another cluster's node that is down.
const portStep = 200 * time.Millisecond

// reservations keep other local clusters from choosing a port before its daemon has bound it. Each is an abstract Unix
// socket, which like the port belongs to the network namespace, and which ends with this process.
type reservations []net.PacketConn

func (r *reservations) release() {
	for _, socket := range *r {
		_ = socket.Close()
	}
	*r = nil
}

// reserve fails if addr is reserved or in use.
func (r *reservations) reserve(addr string) error {
	socket, err := net.ListenPacket("unixgram", "@dcctl-local/"+addr)
	if errors.Is(err, syscall.EADDRINUSE) {
		return err
	}
	if err == nil { // where such sockets are forbidden, a cluster can do without
		*r = append(*r, socket)
	}
	_, err = listensAt(addr)
	return err
}

// freeAddress reserves a loopback port from first up to end that is free now, no other node's, and not one that the
// kernel gives to outgoing connections: such a port may be taken while its node is down.
func (r *reservations) freeAddress(first, end int, nodes []nodeState) (string, error) {
	end = min(end, ephemeralPorts())
	if end <= first {
		return listensAt("127.0.0.1:0")
	}
	var err error
	next := int(time.Now().UnixNano() / int64(portStep) % int64(end-first))
	for i := range end - first {
		addr := net.JoinHostPort("127.0.0.1", strconv.Itoa(first+(next+i)%(end-first)))
		if slices.Contains(nodes, nodeState{Address: addr}) {
			continue
		}
		if err = r.reserve(addr); err == nil {
			return addr, nil
		}
	}
	return "", fmt.Errorf("no free port between %d and %d: %w", first, end, err)
}

// listensAt reports the address that a listener gets.
func listensAt(addr string) (string, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return "", err
	}
	defer l.Close()
	return l.Addr().String(), nil
}

// ephemeralPorts is the first of the ports that the kernel gives to outgoing connections. Source: ip(7), ip_local_port_range.
func ephemeralPorts() int {
	first := 32_768
	if b, err := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range"); err == nil {
		_, _ = fmt.Sscan(string(b), &first)
	}
	return first
}
