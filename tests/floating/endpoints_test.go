package floating

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"missingos/tests/internal/daemons"
	"missingos/tests/internal/netns"
)

// handshake connects as a client does that knows only the address and the authority.
func (c *cluster) handshake(address netip.Prefix, port uint16, authority string) error {
	conn, err := c.dial("tcp", address, port, time.Second)
	if err != nil {
		return err
	}
	defer conn.Close()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(authority))
	_ = conn.SetDeadline(time.Now().Add(daemons.WaitTimeout))
	return tls.Client(conn, &tls.Config{RootCAs: roots, ServerName: address.Addr().String()}).Handshake()
}

func (c *cluster) resolve(network string, address netip.Prefix) error {
	conn, err := c.dial(network, address, 5353, time.Second)
	if err != nil {
		return err
	}
	defer conn.Close()
	question := new(dns.Msg).SetQuestion("n1.node.dc.", dns.TypeA)
	reply, _, err := (&dns.Client{Timeout: daemons.WaitTimeout}).ExchangeWithConn(question, &dns.Conn{Conn: conn})
	if err == nil && (len(reply.Answer) != 1 || !strings.HasSuffix(reply.Answer[0].String(), netns.Address(1))) {
		err = fmt.Errorf("the answer is %v", reply)
	}
	return err
}

// checkEndpoints uses each endpoint once, without repeating a failure.
func (c *cluster) checkEndpoints(address netip.Prefix) {
	c.T.Helper()
	check := func(what string, err error) {
		c.T.Helper()
		if err != nil {
			c.T.Errorf("%s at %s: %v", what, address.Addr(), err)
		}
	}
	greets := func(port uint16, request, want string) error {
		got, err := c.ask("tcp", address, port, request, daemons.WaitTimeout)
		if err == nil && !strings.HasPrefix(got, want) {
			err = fmt.Errorf("got %q, want %q", got, want)
		}
		return err
	}
	check("the ingress", greets(80, ingressRequest, "HTTP/1.0 404"))
	check("the web page", greets(webPort, webRequest, "HTTP/1.0 200"))
	check("SSH", greets(2222, "", "SSH-2.0"))
	check("DNS over UDP", c.resolve("udp", address))
	check("DNS over TCP", c.resolve("tcp", address))
	ports := map[string]uint16{"ingress": 80, "ssh": 2222, "s3": 443, "kafka": 9093, "etcd": 2379}
	for _, name := range []string{"s3", "kafka", "etcd"} {
		check(name, c.handshake(address, ports[name], c.dcctl(1, name, "ca")))
	}
	for name, port := range ports {
		want := netip.AddrPortFrom(address.Addr(), port).String()
		for _, args := range [][]string{{name, "status"}, {name, "status", "--json"}} {
			if got := c.dcctl(2, args...); !strings.Contains(got, want) {
				c.T.Errorf("dcctl %v lacks %s:\n%s", args, want, got)
			}
		}
	}
}

func TestEveryEndpointAnswersAtTheAddresses(t *testing.T) {
	c := newCluster(t, func(node int) []string {
		own := netns.Address(node)
		return []string{"--web", fmt.Sprint(own, ":", webPort), "--web-login", "required", "--dns", own + ":5353"}
	})
	_, err := output(exec.Command("go", "-C", "../../cmd/dc-s3", "build", "-o", c.Program("dc-s3"), "."))
	c.must(err)
	// One address is older than the endpoints, and one is newer.
	c.dcctl(1, "address", "add", front4.String())
	first := c.holder(1, front4)
	c.dcctl(1, "ingress", "start", "--no-tls")
	c.dcctl(1, "ssh", "start")
	c.dcctl(1, "s3", "start", "--port", "443")
	c.dcctl(1, "kafka", "start")
	c.dcctl(1, "etcd", "start")
	c.dcctl(1, "address", "add", front6.String())
	c.checkEndpoints(front6)
	c.holder(1, front4)
	c.checkEndpoints(front4)

	c.move(first%c.Size()+1, front4, front6)
	c.checkEndpoints(front4)
	c.dcctl(1, "node", "restart", "--rolling")
	c.holder(1, front4)
	c.holder(1, front6)
	c.checkEndpoints(front4)
	c.checkEndpoints(front6)

	t.Log("an update of S3 refuses no connection")
	visit, stop := c.visit(front4, 443, ingressRequest, daemons.WaitTimeout)
	c.dcctl(1, "s3", "start", "--port", "443", "--name", "s3.example")
	stop()
	if slices.ContainsFunc(visit.failures, isNewConnection) {
		t.Errorf("a client has seen %v", visit.failures[slices.IndexFunc(visit.failures, isNewConnection)])
	}

	t.Log("an address leaves a node on which an endpoint cannot listen")
	unfit := c.holder(1, front4)
	c.dcctl(1, "kafka", "stop")
	var squatter net.Listener
	c.must(c.Nets[unfit].Do(func() (err error) {
		squatter, err = net.Listen("tcp", netns.Address(unfit)+":9093")
		return err
	}))
	defer squatter.Close()
	c.refused("port 9093 is in use", "kafka", "start")
	c.Await("a move", func() error {
		if c.holder(1, front4) == unfit {
			return fmt.Errorf("it is still on n%d", unfit)
		}
		return nil
	})
	c.refused("not ready there: kafka", "address", "move", front4.Addr().String(), fmt.Sprint("n", unfit))

	t.Log("nothing listens at an address that has been removed")
	c.dcctl(1, "address", "rm", front4.Addr().String())
	c.dcctl(1, "address", "rm", front6.String())
	if with := slices.Concat(c.machinesWith(front4), c.machinesWith(front6)); len(with) > 0 {
		t.Errorf("%v still have an address", with)
	}
	for node := 1; node <= c.Size(); node++ {
		c.Await("closed sockets", func() error {
			out, err := output(c.Nets[node].Command("ss", "-Hlntu"))
			if strings.Contains(out, front4.Addr().String()) || strings.Contains(out, front6.Addr().String()) {
				return fmt.Errorf("n%d has:\n%s", node, out)
			}
			return err
		})
	}
}

func TestAPublishedPortSeesTheClientAtAFloatingAddress(t *testing.T) {
	c := newCluster(t, nil)
	for node := 1; node <= c.Size(); node++ {
		c.Nets[node].Sh("echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter")
	}
	for i, egress := range []bool{false, true} {
		name, port := fmt.Sprint("peer", i), uint16(peerPort+i)
		c.submitPeer(fmt.Sprintf("name: %s\nnetwork: private\negress: %v\nports: {main: 7}\n"+
			"publish: {main: %d %[3]d/udp}\nhealth: {tcp: main, interval: 500ms}", name, egress, port), 7, 4)
		c.dcctl(1, "address", "add", service4.String(), "--service", name)
		c.dcctl(1, "address", "add", service6.String(), "--service", name)
		node := c.holder(1, service4)
		c.awaitPeer(service4, port, fmt.Sprintf("n%d %s", node, client4))
		// The task has no IPv6, and at the node's own address it sees what it always has.
		c.awaitPeer(service6, port, fmt.Sprintf("n%d 198.18.0.1", node))
		c.awaitPeer(netip.MustParsePrefix(netns.Address(node)+"/24"), port, fmt.Sprintf("n%d 198.18.0.1", node))
	}
}
