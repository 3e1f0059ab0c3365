package node

import (
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"missingos/srv/dcpb"
	"missingos/srv/pki"
)

var (
	goodAddresses = []string{"10.0.0.1:7770", "[fd00::1]:1", "db-1.example.com:65535", "localhost:7770"}
	badAddresses  = []string{
		"", "host", ":7770", "0.0.0.0:7770", "[::]:7770", "[::ffff:0.0.0.0]:1", "224.0.0.1:7770", "[fe80::1%eth0]:7770",
		"fd00::1:7770", "host:0", "host:65536", "host:http", "a,b:1", "a b:1", "10.0.0.256:1", "http://host:1",
		strings.Repeat("x", 300) + ":1",
	}
)

func TestCheckAddress(t *testing.T) {
	for _, address := range slices.Concat(goodAddresses, badAddresses) {
		if err := CheckAddress(address); (err == nil) != slices.Contains(goodAddresses, address) {
			t.Errorf("%q: %v", address, err)
		}
	}
}

// An address goes into a join token, between commas, and into the target of a gRPC client.
func FuzzCheckAddress(f *testing.F) {
	for _, address := range slices.Concat(goodAddresses, badAddresses) {
		f.Add(address)
	}
	f.Fuzz(func(t *testing.T, address string) {
		_, _, err := net.SplitHostPort(address)
		if CheckAddress(address) == nil && (err != nil || strings.ContainsAny(address, ", \n/%?#")) {
			t.Errorf("%q is accepted", address)
		}
	})
}

func TestChooseIP(t *testing.T) {
	parse := func(s string) netip.Addr { ip, _ := netip.ParseAddr(s); return ip }
	for _, test := range []struct{ name, previous, own, source, want string }{
		{"the previous one stays", "10.0.0.2", "192.168.0.2 10.0.0.2", "192.168.0.2", "10.0.0.2"},
		{"towards the cluster", "10.0.0.9", "192.168.0.2 10.0.0.2", "10.0.0.2", "10.0.0.2"},
		{"a loopback address does not stay", "127.0.0.1", "10.0.0.2", "", "10.0.0.2"},
		{"IPv4 first", "", "fd00::2 10.0.0.2", "", "10.0.0.2"},
		{"only IPv6", "", "fd00::2", "", "fd00::2"},
		{"the network is not up yet", "10.0.0.2", "", "", "10.0.0.2"},
		{"no network", "", "", "", "127.0.0.1"},
		{"a bridge does not stay", "172.17.0.1", "10.0.0.2", "10.0.0.2", "10.0.0.2"},
		{"the others are behind the bridge", "172.17.0.1", "10.0.0.2", "172.17.0.1", "172.17.0.1"},
	} {
		own := machineIPs{bridges: []netip.Addr{parse("172.17.0.1")}}
		for s := range strings.FieldsSeq(test.own) {
			own.external = append(own.external, parse(s))
		}
		got := chooseIP(parse(test.previous), own, func() netip.Addr { return parse(test.source) }).ip
		if got.String() != test.want {
			t.Errorf("%s: got %s, want %s", test.name, got, test.want)
		}
	}
}

func TestAProvisionalAddressGivesWayOnlyToABetterOne(t *testing.T) {
	a, b := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")
	for _, test := range []struct {
		present, next ipChoice
		moves         bool
	}{
		{ipChoice{a, guessed}, ipChoice{a, settled}, false},
		{ipChoice{a, guessed}, ipChoice{b, firstOwn}, true},
		{ipChoice{a, firstOwn}, ipChoice{a, routed}, false},
		{ipChoice{a, routed}, ipChoice{b, firstOwn}, false},
		{ipChoice{a, routed}, ipChoice{b, routed}, true},
		{ipChoice{a, routed}, ipChoice{b, settled}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			_, moves := awaitBetterIP(t.Context(), test.present, func() ipChoice { return test.next })
			if moves != test.moves {
				t.Errorf("%+v: moves is %v", test, moves)
			}
		})
	}
}

func TestAnUpgradeDoesNotTurnAnAddressIntoAName(t *testing.T) {
	const name, ip = "db1:7770", "10.0.0.1:7770"
	for _, test := range []struct{ name, version, recorded, saved, want string }{
		{"the first start after 0.11", "0.11.0", ip, DefaultListen, ip},
		{"later starts", "dev", ip, name, ip},
		{"the name is newly given", "dev", ip, ip, name},
		{"the node has moved", "dev", "10.0.0.2:7770", name, name},
		{"a node that has always had the name", "dev", name, name, name},
	} {
		n := &Node{cfg: Config{Dir: t.TempDir(), Listen: name}, id: &pki.Identity{Node: 1}}
		if err := (stored{Listen: test.saved}).save(n.cfg.Dir); err != nil {
			t.Fatal(err)
		}
		m := &dcpb.MetaMap{Nodes: []*dcpb.MetaMapNode{{Id: 1, Address: test.recorded, Version: test.version}}}
		n.directory = newDirectory(1, n.cfg.Dir, m, slog.New(slog.DiscardHandler))
		n.chooseAddresses(net.TCPAddrFromAddrPort(netip.MustParseAddrPort(ip)))
		if got := n.address; got != test.want {
			t.Errorf("%s: got %s, want %s", test.name, got, test.want)
		}
	}
}

func TestAMapThatCatchesUpDoesNotReplaceANodesOwnWord(t *testing.T) {
	record := func(version uint64, address string) *dcpb.MetaMap {
		return &dcpb.MetaMap{Version: version, Nodes: []*dcpb.MetaMapNode{{Id: 2, Address: address}}}
	}
	d := newDirectory(1, t.TempDir(), record(1, "first:1"), slog.New(slog.DiscardHandler))
	d.hear(2, "third:1")
	for i, step := range []struct {
		recorded, want string
		disputed       []string
	}{{"second:1", "third:1", []string{"second:1"}}, {"third:1", "third:1", nil}, {"fourth:1", "fourth:1", nil}} {
		d.apply(&dcpb.MetaWatchReply{Map: record(uint64(2+i), step.recorded)})
		if got, _ := d.address(2); got != step.want || !slices.Equal(d.disputed(), step.disputed) {
			t.Errorf("with %s in the map: got %s and %q to check, want %s and %q",
				step.recorded, got, d.disputed(), step.want, step.disputed)
		}
	}
}
