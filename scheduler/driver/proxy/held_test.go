package proxy

import (
	"bytes"
	"net/netip"
	"strings"
	"testing"

	"missingos/srv/pki"
)

func TestEgressLeavesOutTheHostsLoopback(t *testing.T) {
	for address, want := range map[string]bool{
		"192.0.2.1": true, "10.0.0.1": true,
		"127.0.0.1": false, "127.9.9.9": false, "0.0.0.0": false, "0.1.2.3": false,
		"224.0.0.1": false, "198.18.3.1": false,
	} {
		if got := isOutside(netip.MustParseAddr(address)); got != want {
			t.Errorf("%s: got %v, want %v", address, got, want)
		}
	}
}

func TestOnlyTheIngressReachesTheRoutedPorts(t *testing.T) {
	p := newProxy(Setup{Ports: []int{80, 81, AnyPort}, Ingress: []int{80}})
	ingress := pki.Job{Name: pki.IngressJob, Host: true}
	for _, tc := range []struct {
		peer pki.Job
		port int
		want bool
	}{
		{ingress, 80, true},
		{ingress, 81, false},
		{ingress, AnyPort, false},
		{pki.Job{Name: pki.IngressJob}, 80, false},
		{pki.Job{Name: pki.IngressJob, UID: 1000, Host: true}, 80, false},
		{pki.Job{Name: "s3", Host: true}, 80, false},
	} {
		if err := p.judge(db, tc.peer, tc.port); (err == nil) != tc.want {
			t.Errorf("%+v to port %d: %v", tc.peer, tc.port, err)
		}
	}
}

func FuzzSYN(f *testing.F) {
	f.Add(packetOf(TaskAddress, HeldRange.Addr(), []byte{12: 5 << 4, 13: flagSYN, 19: 0}))
	f.Fuzz(func(t *testing.T, packet []byte) {
		s, ok := parseSYN(packet)
		if !ok {
			return
		}
		again, ok := parseSYN(packetOf(s.from.Addr(), s.to.Addr(), s.segment))
		if !ok || again.flow != s.flow || !bytes.Equal(again.reset(), s.reset()) {
			t.Errorf("%+v is passed on as %+v", s, again)
		}
	})
}

func FuzzNameServers(f *testing.F) {
	f.Add("# x\nnameserver 192.0.2.1\nnameserver fe80::1%eth0\nnameserver\n")
	f.Fuzz(func(t *testing.T, conf string) {
		got := nameServers(conf)
		if len(got) == 0 || len(got) > min(maxUpstreams, max(1, strings.Count(conf, "nameserver"))) {
			t.Errorf("got %v", got)
		}
	})
}
