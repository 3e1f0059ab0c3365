package driver

import (
	"net/netip"
	"slices"
	"testing"
)

func TestTheMachinesNameLeadsToItsNode(t *testing.T) {
	const local, debian = "127.0.0.1 localhost\n", "127.0.0.1 localhost\n127.0.1.1 m.example m # installer"
	for _, c := range []struct{ hosts, node, address, dns, want string }{
		{debian, "m", "10.0.0.1", "", "10.0.0.1\tm.node.dc\n10.0.0.1\tm.example m\n" + local},
		{debian, "n1", "10.0.0.1", "", "10.0.0.1\tn1.node.dc\n10.0.0.1\tm.example m\n" + local},
		{debian, "n1", "127.0.0.1", "", local + "127.0.0.1\tm.example m\n"},
		{debian, "m", "127.0.0.1", "", ""},
		{"::1 localhost m", "m", "10.0.0.1", "", "10.0.0.1\tm.node.dc\n10.0.0.1\tm\n::1\tlocalhost\n"},
		{local + "10.0.0.1 m", "n1", "10.0.0.1", "", ""},
		{local + "10.9.9.9 m", "m", "10.0.0.1", "", ""},
		{local, "m", "10.0.0.1", "", ""},
		{local, "n1", "10.0.0.1", "10.0.0.1", ""},
		{local, "n1", "10.0.0.1", "10.9.9.9", "10.0.0.1\tn1.node.dc\n10.0.0.1\tm.site m\n" + local},
		{local, "n1", "10.0.0.1", "", "10.0.0.1\tn1.node.dc\n10.0.0.1\tm\n" + local},
	} {
		got := hostsWithNode(c.hosts, "m", c.node, netip.MustParseAddr(c.address), func() machineName {
			if c.dns == "" {
				return machineName{}
			}
			return machineName{[]string{"m.site"}, []netip.Addr{netip.MustParseAddr(c.dns)}}
		})
		if string(got) != c.want {
			t.Errorf("%+q: got %q", c, got)
		}
	}
}

func FuzzHostsFile(f *testing.F) {
	f.Add("127.0.0.1 localhost M\n#\n\n127.0.1.1 m.example m # installer")
	f.Fuzz(func(t *testing.T, text string) {
		address := netip.MustParseAddr("10.0.0.1")
		if got := hostsWithNode(text, "m", "n1", address, func() machineName { return machineName{} }); got != nil {
			text = string(got)
		}
		if m, _ := cutMachine(text, "m"); !slices.Contains(m.addresses, address) {
			t.Errorf("the machine has the addresses %v in %q", m.addresses, text)
		}
	})
}
