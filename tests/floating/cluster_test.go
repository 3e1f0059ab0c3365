package floating

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"missingos/srv/dc/floating"
	"missingos/tests/internal/binaries"
	"missingos/tests/internal/daemons"
	"missingos/tests/internal/netns"
	"missingos/tests/need"
)

// The addresses of the cluster's endpoints, and of a service.
var (
	front4, front6     = netip.MustParsePrefix("10.77.0.100/24"), netip.MustParsePrefix("fd77::100/64")
	service4, service6 = netip.MustParsePrefix("10.77.0.101/24"), netip.MustParsePrefix("fd77::101/64")
)

const (
	client4, client6 = "10.77.0.254", "fd77::254"
	peerPort         = 5000
)

// A cluster has three machines with both families. Its clients are at the bridge.
type cluster struct {
	*daemons.Cluster
	client netns.Namespace
}

// newCluster starts the daemons. From then on the test fails if two machines have one of the addresses.
func newCluster(t *testing.T, flags func(node int) []string) *cluster {
	c := newUnwatchedCluster(t, flags)
	c.WatchHolders(5 * time.Millisecond)
	return c
}

func newUnwatchedCluster(t *testing.T, flags func(node int) []string) *cluster {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	if os.Geteuid() != 0 {
		need.Missing(t, "root")
	}
	need.Program(t, "/usr/bin/python3")
	if _, err := os.Stat("/proc/net/if_inet6"); err != nil {
		need.Missing(t, "IPv6")
	}
	c := &cluster{Cluster: daemons.Config{Scale: binaries.Real, Flags: flags}.Start(t)}
	c.client = c.Nets[0]
	// A bridge without a hardware address of its own changes it when it loses a port.
	c.client.Sh("ip link set hub address 02:00:00:00:00:fe; ip address add %s/64 dev hub nodad", client6)
	for node := 1; node <= c.Size(); node++ {
		c.Nets[node].Sh("ip address add fd77::%d/64 dev eth0 nodad", node)
	}
	return c
}

func (c *cluster) must(err error) {
	c.T.Helper()
	if err != nil {
		c.T.Fatal(err)
	}
}

func output(cmd *exec.Cmd) (string, error) {
	var problems strings.Builder
	cmd.Stderr = &problems
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", strings.Join(cmd.Args, " "), err, problems.String())
	}
	return string(out), err
}

// try runs dcctl on a machine.
func (c *cluster) try(node int, args ...string) (string, error) {
	args = append([]string{c.Program("dcctl"), "--dir", daemons.StateDir(c.Dir, node)}, args...)
	return output(c.Nets[node].Command(args...))
}

func (c *cluster) dcctl(node int, args ...string) string {
	c.T.Helper()
	out, err := c.try(node, args...)
	c.must(err)
	return out
}

// refused checks that a command fails with a text.
func (c *cluster) refused(want string, args ...string) {
	c.T.Helper()
	if out, err := c.try(1, args...); err == nil || !strings.Contains(err.Error(), want) {
		c.T.Errorf("dcctl %v gave %q, %v; want a failure with %q", args, out, err, want)
	}
}

func (c *cluster) submit(spec string) {
	c.T.Helper()
	_, err := c.Sh(`printf %s "$1" > jobs/new`, spec)
	c.must(err)
}

// submitPeer starts testdata/peer.py as a service. Its arguments are the port and the family.
func (c *cluster) submitPeer(keys string, port, family int) {
	program, err := os.ReadFile("testdata/peer.py")
	c.must(err)
	words := []string{"/usr/bin/python3", "-c", string(program), fmt.Sprint(port), fmt.Sprint(family)}
	command, err := json.Marshal(words)
	c.must(err)
	c.submit(fmt.Sprintf("type: service\ncpu: 0.05\n%s\ncommand: %s\n", keys, command))
}

func (c *cluster) status(node int, address netip.Prefix) (floating.Status, error) {
	out, err := c.try(node, "address", "ls", "--json")
	for line := range strings.Lines(out) {
		var s floating.Status
		if err := json.Unmarshal([]byte(line), &s); err != nil || s.Address == address {
			return s, err
		}
	}
	return floating.Status{}, fmt.Errorf("%s is not listed: %v", address, err)
}

// holder waits until an address is held without a problem, as a node sees it, and returns by which.
func (c *cluster) holder(asked int, address netip.Prefix) (node int) {
	c.T.Helper()
	c.Await("a holder", func() error {
		s, err := c.status(asked, address)
		if err != nil || s.State != floating.Held || s.Problem != "" {
			return fmt.Errorf("%+v, %v", s, err)
		}
		_, err = fmt.Sscanf(s.Node, "n%d", &node)
		return err
	})
	return node
}

// move repeats the command while the node's endpoints are starting.
func (c *cluster) move(node int, addresses ...netip.Prefix) {
	c.T.Helper()
	for _, address := range addresses {
		c.Await("a move", func() error {
			_, err := c.try(node, "address", "move", address.Addr().String(), fmt.Sprint("n", node))
			return err
		})
	}
}

// machinesWith asks the kernels who has an address.
func (c *cluster) machinesWith(address netip.Prefix) (nodes []int) {
	for node := 1; node <= c.Size(); node++ {
		if slices.Contains(c.AddressesOf(node)(), address.Addr()) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

func (c *cluster) dial(network string, address netip.Prefix, port uint16, timeout time.Duration,
) (conn net.Conn, err error) {
	err = c.client.Do(func() error {
		conn, err = net.DialTimeout(network, netip.AddrPortFrom(address.Addr(), port).String(), timeout)
		return err
	})
	return conn, err
}

// exchange sends a request, and returns the first line of the answer.
func exchange(conn net.Conn, request string, timeout time.Duration) (string, error) {
	_ = conn.SetDeadline(time.Now().Add(timeout))
	if _, err := io.WriteString(conn, request); err != nil {
		return "", err
	}
	line, err := bufio.NewReader(conn).ReadString('\n')
	return strings.TrimSpace(line), err
}

// ask makes a connection for one exchange.
func (c *cluster) ask(network string, address netip.Prefix, port uint16, request string, timeout time.Duration,
) (string, error) {
	conn, err := c.dial(network, address, port, timeout)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	return exchange(conn, request, timeout)
}

// awaitPeer waits until peer.py answers with a text over both protocols.
func (c *cluster) awaitPeer(address netip.Prefix, port uint16, want string) {
	c.T.Helper()
	for _, network := range []string{"tcp", "udp"} {
		c.Await("the service at "+address.String()+" over "+network, func() error {
			got, err := c.ask(network, address, port, "\n", time.Second)
			if got != want {
				return fmt.Errorf("got %q, %v; want %q", got, err, want)
			}
			return nil
		})
	}
}
