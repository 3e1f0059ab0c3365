package floating

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"missingos/tests/internal/daemons"
)

const (
	webPort = 8080
	// Both have an answer that begins with HTTP.
	webRequest, ingressRequest = "GET /healthz HTTP/1.0\r\n\r\n", "GET / HTTP/1.0\r\n\r\n"
)

// A visit is what a client has seen that stays on one address, and makes one connection after the other.
type visit struct {
	mu       sync.Mutex
	answered time.Time     // last
	silence  time.Duration // the longest time between two answers
	failures []error
}

// visit starts a client with a timeout for each connection.
func (c *cluster) visit(address netip.Prefix, port uint16, request string, timeout time.Duration) (*visit, func()) {
	v := &visit{answered: time.Now()}
	return v, c.Repeat(20*time.Millisecond, func() bool {
		began := time.Now()
		_, err := c.ask("tcp", address, port, request, timeout)
		v.mu.Lock()
		defer v.mu.Unlock()
		if err != nil {
			v.failures = append(v.failures, err)
		} else {
			v.silence, v.answered = max(v.silence, began.Sub(v.answered)), time.Now()
		}
		return true
	})
}

func (c *cluster) awaitAnswer(v *visit, after time.Time) {
	c.T.Helper()
	c.Await("an answer", func() error {
		v.mu.Lock()
		defer v.mu.Unlock()
		if v.answered.Before(after) {
			return fmt.Errorf("there is none: %v", v.failures[max(0, len(v.failures)-1):])
		}
		return nil
	})
}

// during runs a step with clients on both addresses of the endpoints, and logs for how long each was silent. A planned
// step must cost no new connection. It may reset the one that a client has open when the address moves.
func (c *cluster) during(name string, planned bool, step func()) {
	c.T.Helper()
	var visits, timed []*visit
	var stops []func()
	add := func(list *[]*visit, address netip.Prefix, port uint16, request string, timeout time.Duration) {
		v, stop := c.visit(address, port, request, timeout)
		*list, stops = append(*list, v), append(stops, stop)
	}
	for _, address := range []netip.Prefix{front4, front6} {
		add(&timed, address, 80, ingressRequest, 100*time.Millisecond)
		if planned {
			add(&visits, address, 80, ingressRequest, daemons.WaitTimeout)
			add(&visits, address, webPort, webRequest, daemons.WaitTimeout)
		}
	}
	step()
	ended := time.Now()
	for _, v := range slices.Concat(timed, visits) {
		c.awaitAnswer(v, ended)
	}
	for _, stop := range stops {
		stop()
	}
	c.T.Logf("%s: IPv4 was silent for %v, and IPv6 for %v", name,
		timed[0].silence.Round(10*time.Millisecond), timed[1].silence.Round(10*time.Millisecond))
	for _, v := range visits {
		if slices.ContainsFunc(v.failures, isNewConnection) {
			c.T.Errorf("%s has cost a new connection: %v", name, errors.Join(v.failures...))
		}
	}
}

// isNewConnection tells whether a connection was refused or not answered. One that is reset at once had been made.
func isNewConnection(err error) bool {
	failed, ok := errors.AsType[*net.OpError](err)
	return ok && failed.Op == "dial" && !errors.Is(err, syscall.ECONNRESET)
}

// gather puts all addresses on the node of the service's task, so that one fault hits them all. It returns that node
// and another.
func (c *cluster) gather() (node, other int) {
	c.T.Helper()
	c.AwaitWhole()
	node = c.holder(1, service4)
	c.move(node, front4, front6)
	c.awaitPeer(service4, peerPort, fmt.Sprintf("n%d %s", node, client4))
	c.awaitPeer(service6, peerPort, fmt.Sprintf("n%d %s", node, client6))
	return node, node%c.Size() + 1
}

// lead makes a node the leader of meta, whose fault is the worst.
func (c *cluster) lead(node int) {
	c.Await("a leader", func() error {
		_, err := c.try(node, "group", "move", "meta", "--leader", fmt.Sprint("n", node))
		if meta := c.AwaitWhole()[0]; err == nil && meta.Leader != uint64(node) {
			err = fmt.Errorf("the group is %v", meta)
		}
		return err
	})
}

// awaitGone waits until other machines have the addresses of the endpoints, and then those of the service.
func (c *cluster) awaitGone(node, asked int) {
	c.T.Helper()
	for _, address := range []netip.Prefix{front4, front6, service4, service6} {
		c.Await(address.String()+" on another machine", func() error {
			s, err := c.status(asked, address)
			if with := c.machinesWith(address); len(with) != 1 || with[0] == node || s.Node != fmt.Sprint("n", with[0]) {
				return fmt.Errorf("it is on %v, and listed as %+v, %v", with, s, err)
			}
			return nil
		})
	}
	next := c.holder(asked, service4)
	c.awaitPeer(service4, peerPort, fmt.Sprintf("n%d %s", next, client4))
	c.awaitPeer(service6, peerPort, fmt.Sprintf("n%d %s", next, client6))
}

func TestAClientStaysOnOneAddressThroughFaultsAndPlannedWork(t *testing.T) {
	flags := []string{"--web", fmt.Sprint(":", webPort), "--web-login", "required"}
	c := newCluster(t, func(int) []string { return flags })
	c.dcctl(1, "ingress", "start", "--no-tls")
	keys := fmt.Sprintf("name: peer\nports: {main: %d}\nhealth: {tcp: main, interval: 500ms}", peerPort)
	c.submitPeer(keys, peerPort, 6)
	c.dcctl(1, "address", "add", front4.String())
	c.dcctl(2, "address", "add", front6.String())
	if c.holder(1, front4) == c.holder(1, front6) {
		t.Error("one node has both addresses")
	}
	c.dcctl(1, "address", "add", service4.String(), "--service", "peer")
	c.dcctl(1, "address", "add", service6.String(), "--service", "peer")

	faults := []struct {
		name  string
		begin func(node int) (end func())
	}{
		{"a kill", func(node int) func() { return c.Kill(node) }},
		{"a freeze", func(node int) func() { return c.Pause(node) }},
		{"a partition", c.Cut},
		{"the death of a machine", func(node int) func() {
			c.client.Sh("ip link set port%d nomaster", node)
			start := c.Kill(node)
			return func() {
				c.client.Sh("ip link set port%d master hub", node)
				start()
			}
		}},
	}
	for _, fault := range faults {
		node, other := c.gather()
		c.lead(node)
		var end func()
		c.during(fault.name, false, func() {
			end = fault.begin(node)
			c.awaitGone(node, other)
		})
		end()
	}

	node, other := c.gather()
	c.lead(other)
	c.during("a freeze of another node, which leads", false, func() {
		resume := c.Pause(other)
		time.Sleep(12 * time.Second)
		resume()
	})

	node, other = c.gather()
	c.during("a move", true, func() {
		c.move(other, front4, front6)
		c.move(node, front4, front6)
	})
	c.during("a drain", true, func() {
		_, err := c.Sh(fmt.Sprintf("echo drain > nodes/n%d/ctl", node)) // dcctl would wait for a fourth node
		c.must(err)
		c.awaitGone(node, other)
	})
	c.dcctl(other, "node", "undrain", fmt.Sprint("n", node))

	node, other = c.gather()
	var start func()
	c.during("a stop", true, func() {
		start = c.Stop(node)
		for _, address := range []netip.Prefix{front4, front6, service4, service6} {
			if slices.Contains(c.machinesWith(address), node) {
				t.Errorf("a daemon that has stopped has left %s", address)
			}
		}
		c.awaitGone(node, other)
	})
	start()

	c.checkRestarts()
}

// checkRestarts upgrades all nodes, and then restarts them as a service manager does. No address moves, and open
// connections go on.
func (c *cluster) checkRestarts() {
	node, other := c.gather()
	var open []net.Conn
	for _, address := range []netip.Prefix{service4, service6} {
		conn, err := c.dial("tcp", address, peerPort, daemons.WaitTimeout)
		c.must(err)
		defer conn.Close()
		open = append(open, conn)
	}
	const taken = "holding a floating address"
	takenElsewhere := func() (count int) {
		for n := 1; n <= c.Size(); n++ {
			if n != node {
				count += strings.Count(c.Log(n), taken)
			}
		}
		return count
	}
	before, list := takenElsewhere(), c.AddressesOf(node)
	stop := c.Repeat(50*time.Millisecond, func() bool {
		for _, address := range []netip.Prefix{front4, front6, service4, service6} {
			if !slices.Contains(append(list(), list()...), address.Addr()) { // a renewal can interrupt a listing
				c.T.Errorf("a restart has cost n%d the address %s", node, address)
				return false
			}
		}
		return true
	})
	c.during("a rolling upgrade", true, func() {
		_, err := c.Run("cp", c.Program("dcd"), c.Program("dcd.new"))
		c.must(err)
		c.must(os.Rename(c.Program("dcd.new"), c.Program("dcd")))
		c.dcctl(other, "node", "restart", "--rolling")
	})
	c.during("a restart that takes longer than a lease", true, func() {
		start := c.Terminate(node)
		time.Sleep(12 * time.Second)
		start()
		c.AwaitWhole()
		c.holder(other, front4)
	})
	stop()
	if takenElsewhere() != before {
		c.T.Error("a restart has moved an address")
	}
	for _, conn := range open {
		if _, err := exchange(conn, "\n", daemons.WaitTimeout); err != nil {
			c.T.Errorf("a connection has not outlived the restarts: %v", err)
		}
	}
}
