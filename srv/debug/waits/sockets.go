package waits

import (
	"context"
	"maps"
	"net"
	"slices"
	"strconv"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"missingos/srv/debug/waits/waitspb"
	"missingos/srv/proc/host"
)

// A connection is a waitspb.Connection that can be the key of a map.
type connection struct{ local, remote, network string }

func decodeConnection(c *waitspb.Connection) connection {
	return connection{c.GetLocal(), c.GetRemote(), c.GetNetwork()}
}

// peerOf returns a socket's connection as the other end sees it.
func peerOf(s *waitspb.Socket) connection {
	c := decodeConnection(s.GetConnection())
	return connection{c.remote, c.local, c.network}
}

// socket returns nil unless f is a TCP socket.
func (c *sampler) socket(s *host.Sample, f host.OpenFile) *waitspb.Socket {
	if !f.IsSocket() {
		return nil
	}
	if c.networks[s.Network] == nil {
		c.networks[s.Network] = readSockets(s)
	}
	return c.networks[s.Network][f.Inode]
}

// readSockets lists the TCP sockets in the network namespace of a process, by inode.
func readSockets(s *host.Sample) map[uint64]*waitspb.Socket {
	dir, err := procfs.NewFS(procfs.DefaultMountPoint + "/" + strconv.Itoa(s.PID))
	if err != nil {
		return nil
	}
	//lint:ignore SA1019 Netlink would need a thread in the namespace.
	v4, _ := dir.NetTCP()
	//lint:ignore SA1019 The same.
	v6, _ := dir.NetTCP6() // the kernel may lack IPv6
	address := func(ip net.IP, port uint64) string { return (&net.TCPAddr{IP: ip, Port: int(port)}).String() }
	sockets := map[uint64]*waitspb.Socket{}
	for _, line := range slices.Concat(v4, v6) {
		conn := &waitspb.Connection{Local: address(line.LocalAddr, line.LocalPort)}
		if line.RemPort != 0 {
			conn.Remote = address(line.RemAddr, line.RemPort)
		}
		if line.RemAddr.IsLoopback() || line.LocalAddr.IsLoopback() {
			conn.Network = s.Network
		}
		idle := line.St == unix.BPF_TCP_ESTABLISHED && line.TxQueue == 0 && line.RxQueue == 0
		sockets[line.Inode] = &waitspb.Socket{Connection: conn, Idle: idle}
	}
	return sockets
}

// endpoints looks for some connections in the tasks of this node.
func (c *sampler) endpoints(ctx context.Context, connections []*waitspb.Connection) (list []*waitspb.Endpoint) {
	if len(connections) == 0 {
		return nil
	}
	wanted := map[connection]*waitspb.Endpoint{}
	for _, conn := range connections {
		wanted[decodeConnection(conn)] = &waitspb.Endpoint{}
	}
	for _, pid := range slices.Sorted(maps.Keys(c.taskOf)) {
		s := c.sample(ctx, pid)
		if s == nil {
			continue
		}
		for _, f := range s.Files {
			socket := c.socket(s, f)
			e := wanted[decodeConnection(socket.GetConnection())]
			if socket == nil || e == nil || slices.Contains(e.Pids, uint32(pid)) {
				continue
			}
			if e.Socket == nil {
				list = append(list, e)
			}
			e.Socket, e.Pids = socket, append(e.Pids, c.want([]int{pid})...)
		}
	}
	return list
}
