package network

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"

	"missingos/tests/need"
)

// inOwnNetwork runs the test again in a network namespace that leads nowhere, and tells whether this is that run.
func inOwnNetwork(t *testing.T) bool {
	const variable = "DC_TEST_OWN_NETWORK"
	if os.Getenv(variable) != "" {
		return true
	}
	if os.Geteuid() != 0 {
		need.Missing(t, "root")
	}
	cmd := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), variable+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return false
}

// serveNames answers for far.example, over UDP only with a truncated message.
func serveNames(t *testing.T, far netip.Addr) {
	handler := dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		reply := new(dns.Msg).SetReply(q)
		reply.RecursionAvailable = true
		switch name := q.Question[0].Name; {
		case name != "far.example." && name != "db.example.":
			reply.Rcode = dns.RcodeNameError
		case w.LocalAddr().Network() == "udp":
			reply.Truncated = true
		case q.Question[0].Qtype == dns.TypeA:
			reply.Answer = []dns.RR{must(dns.NewRR(name + " A " + far.String()))}
		}
		_ = w.WriteMsg(reply)
	})
	for _, network := range []string{"udp", "tcp"} {
		started := make(chan struct{})
		s := &dns.Server{Addr: "127.0.0.53:53", Net: network, Handler: handler}
		s.NotifyStartedFunc = func() { close(started) }
		go func() { _ = s.ListenAndServe() }()
		<-started
		t.Cleanup(func() { _ = s.Shutdown() })
	}
}

func TestEgressReachesTheOutsideAsTheOwner(t *testing.T) {
	if !inOwnNetwork(t) {
		return
	}
	far := netip.MustParsePrefix("192.0.2.1/32")
	must(0, netlink.LinkSetUp(loopback()))
	must(0, netlink.AddrAdd(loopback(), &netlink.Addr{IPNet: ipNet(far)}))
	serveNames(t, far.Addr())
	server := must(net.Listen("tcp4", "0.0.0.0:7000"))
	defer server.Close()
	go func() { // it tells each client the uid of its socket
		for c, err := server.Accept(); err == nil; c, err = server.Accept() {
			socket, err := netlink.SocketGet(c.RemoteAddr(), c.LocalAddr())
			fmt.Fprintln(c, "uid", must(socket, err).UID)
			c.Close()
		}
	}()
	r := newRig(t)
	must(0, os.WriteFile(r.resolverFile, []byte("nameserver 127.0.0.53\nsearch example\n"), 0))
	go func() {
		c := must(r.db.Accept())
		must(io.WriteString(c, "the service\n"))
		c.Close()
	}()
	const script = `exec 2>&1
		for to in far.example/7000 far/7000 far/7001 none.example/7000 127.0.0.1/7000 0.0.0.0/7000 198.18.0.1/7000; do
			cat < /dev/tcp/$to
		done |& sed -n 's/.*: \(Connection refused\|Name or service not known\)$/\1/p; /^uid/p' | uniq -c`
	p := r.start(0, "#dc egress=true hosts=db=db\n"+script+"\ncat < /dev/tcp/db/80")
	<-p.Done()
	out, _, _, _ := p.Output(0, 0, 1<<16)
	const want = "2 uid 1000 2 Connection refused 1 Name or service not known 6 Connection refused the service"
	if got := strings.Join(strings.Fields(string(out)), " "); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	p = r.start(1, "exec 2>&1; cat < /dev/tcp/192.0.2.1/7000; cat < /dev/tcp/far.example/7000")
	<-p.Done()
	if out, _, _, _ = p.Output(0, 0, 1<<16); strings.Contains(string(out), "uid") || p.Exit().Code == 0 {
		t.Errorf("without egress, the task printed %q", out)
	}
}
