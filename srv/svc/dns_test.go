package svc

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"go.uber.org/goleak"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func sampleDNS() *DNS {
	services := map[string]*dcpb.SvcService{
		"web.v1": {Ports: []string{"http", "admin"}, Endpoints: []*work.Endpoint{
			{Address: "192.0.2.1:80", Node: "a", PortName: "http"},
			{Address: "192.0.2.1:81", Node: "a", PortName: "http"},
			{Address: "[2001:db8::2]:80", Node: "b", PortName: "http"},
			{Address: "192.0.2.1:90", Node: "a", PortName: "admin"},
		}},
		"starting": {Ports: []string{"http"}},
		"portless": {},
		"large":    {Ports: []string{""}},
	}
	for i := range 5000 {
		e := &work.Endpoint{Address: fmt.Sprintf("10.0.%d.%d:80", i/250, i%250), Node: fmt.Sprint("node", i)}
		services["large"].Endpoints = append(services["large"].Endpoints, e)
	}
	return &DNS{
		Lookup: func(_ context.Context, name string) (*dcpb.SvcService, error) {
			if name == "unknown" {
				return nil, dc.Errorf(dc.Unavailable, "", "", "no leader")
			}
			if s := services[name]; s != nil {
				return s, nil
			}
			return &dcpb.SvcService{Gone: true}, nil
		},
		Node: func(name string) (string, bool) { return "192.0.2.1:7400", name == "a" },
	}
}

func TestAnswers(t *testing.T) {
	d := sampleDNS()
	for question, want := range map[string]string{
		"A web.v1.svc.dc.":               "NOERROR 192.0.2.1",
		"A WeB.V1.sVc.Dc.":               "NOERROR 192.0.2.1",
		"AAAA web.v1.svc.dc.":            "NOERROR 2001:db8::2",
		"SRV web.v1.svc.dc.":             "NOERROR 0 1 80 a.node.dc., 0 1 80 b.node.dc., 0 1 81 a.node.dc.",
		"SRV _admin._tcp.web.v1.svc.dc.": "NOERROR 0 1 90 a.node.dc.",
		"SRV _none._tcp.web.v1.svc.dc.":  "NXDOMAIN",
		"SRV _tcp.web.v1.svc.dc.":        "NOERROR",
		"MX web.v1.svc.dc.":              "NOERROR",
		"A starting.svc.dc.":             "NOERROR",
		"A portless.svc.dc.":             "NOERROR",
		"A none.svc.dc.":                 "NXDOMAIN",
		`A a\032b.svc.dc.`:               "NXDOMAIN",
		"A unknown.svc.dc.":              "SERVFAIL",
		"A a.node.dc.":                   "NOERROR 192.0.2.1",
		"AAAA a.node.dc.":                "NOERROR",
		"A z.node.dc.":                   "NXDOMAIN",
		"A svc.dc.":                      "NOERROR",
		"A other.dc.":                    "NXDOMAIN",
		"A example.test.":                "REFUSED",
		"A web.v1.svc.dc.example.test.":  "REFUSED",
	} {
		kind, name, _ := strings.Cut(question, " ")
		reply := d.Answer(t.Context(), new(dns.Msg).SetQuestion(name, dns.StringToType[kind]), true)
		var records []string
		for _, r := range reply.Answer {
			records = append(records, strings.TrimPrefix(r.String(), r.Header().String()))
		}
		slices.Sort(records)
		if got := strings.TrimSpace(dns.RcodeToString[reply.Rcode] + " " + strings.Join(records, ", ")); got != want {
			t.Errorf("%s: got %q; want %q", question, got, want)
		}
	}
}

func TestALargeAnswerIsCutForUDPAndWholeOverTCP(t *testing.T) {
	l, err := sampleDNS().Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for _, network := range []string{"udp", "tcp"} {
		c := dns.Client{Net: network, Timeout: dc.MountPatience}
		reply, _, err := c.Exchange(new(dns.Msg).SetQuestion("large.svc.dc.", dns.TypeSRV), l.Address())
		if err != nil {
			t.Fatal(err)
		}
		if cut := network == "udp"; reply.Truncated != cut || (len(reply.Answer) < maxRecords) != cut {
			t.Errorf("%s: %d records, truncated: %v", network, len(reply.Answer), reply.Truncated)
		}
	}
}

func TestASandboxAsksOurResolverFirst(t *testing.T) {
	r := NewResolver(&DNS{}, nil, "cluster", 1, nil)
	for host, want := range map[string]string{
		"": "nameserver 127.0.0.1\n",
		"search a\nnameserver 192.0.2.1\noptions rotate ndots:2": "search a\nnameserver 192.0.2.1\noptions ndots:2\n",
	} {
		if got, want := string(r.Conf([]byte(host))), "nameserver "+r.ip.String()+"\n"+want; got != want {
			t.Errorf("got %q; want %q", got, want)
		}
	}
}

// FuzzAnswer checks that every query that can be read gets a reply that can be sent.
func FuzzAnswer(f *testing.F) {
	for _, name := range []string{"web.v1.svc.dc.", "_http._tcp.web.v1.svc.dc.", "a.node.dc.", "dc.", "."} {
		seed, _ := new(dns.Msg).SetQuestion(name, dns.TypeSRV).SetEdns0(4096, true).Pack()
		f.Add(seed)
	}
	d := sampleDNS()
	f.Fuzz(func(t *testing.T, packet []byte) {
		var query dns.Msg
		if query.Unpack(packet) != nil {
			return
		}
		if out, err := d.Answer(t.Context(), &query, true).Pack(); err != nil || len(out) > maxUDPBytes {
			t.Fatalf("%d bytes, %v", len(out), err)
		}
	})
}

func TestOnlyNamesOutsideTheZoneGoToTheHostsServers(t *testing.T) {
	upstream, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	started := make(chan struct{})
	server := &dns.Server{PacketConn: upstream, NotifyStartedFunc: func() { close(started) }}
	server.Handler = dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		reply.Answer = []dns.RR{addressRecord(query.Question[0].Name, netip.MustParseAddr("192.0.2.9"))}
		_ = w.WriteMsg(reply)
	})
	go func() { _ = server.ActivateAndServe() }()
	<-started
	d := sampleDNS()
	d.Upstream = func() []string { return []string{upstream.LocalAddr().String()} }
	ask := func(name string) *dns.Msg {
		return d.Answer(t.Context(), new(dns.Msg).SetQuestion(name, dns.TypeA), true)
	}
	if reply := ask("example.test."); len(reply.Answer) != 1 {
		t.Errorf("a name outside the zone: %v", reply)
	}
	if reply := ask("none.svc.dc."); reply.Rcode != dns.RcodeNameError || !reply.RecursionAvailable {
		t.Errorf("a name in the zone: %v", reply)
	}
	if err := server.Shutdown(); err != nil {
		t.Fatal(err)
	}
	if reply := ask("example.test."); reply.Rcode != dns.RcodeServerFailure {
		t.Errorf("without the host's server: %v", reply)
	}
}
