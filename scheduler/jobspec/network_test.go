package jobspec

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"missingos/srv/dc"
)

func TestPrivateNetworks(t *testing.T) {
	shut := func() error { return dc.Errorf(dc.Unsupported, "", "", "n2 runs 0.11") }
	const private = "command: [a]\nnetwork: private\n"
	const server = private + "type: service\nports: {http: 80}\n"
	many := "a"
	for i := range dc.MaxConnect {
		many += fmt.Sprint(",a", i)
	}
	long := "name: w\nexpose: all\nhosts:\n"
	for i := range 200 {
		long += fmt.Sprintf("  %s%d: w\n", strings.Repeat("abc.", 50), i)
	}
	for _, tc := range []struct {
		text string
		gate dc.Gate
		want error
		says string
	}{
		{text: private + "connect: [db, ada/cache]", says: "network: private\nconnect: [db, ada/cache]\n"},
		{text: server + "accept: [web, 1000/web]", says: "accept: [web, 1000/web]"},
		{text: server, says: "no job can connect"},
		{text: shebang + "#dc network=private connect=db,cache", says: "connect: [db, cache]"},
		{text: private, gate: shut, want: dc.Unsupported, says: "network=private"},
		{text: shebang + "#dc network=host", gate: shut, want: dc.Unsupported, says: "network=host"},
		{text: "command: [a]\nnetwork: bridge", want: dc.Invalid, says: "neither host nor private"},
		{text: "command: [a]\nconnect: [db]", want: dc.Invalid, says: "line 2, column 1: connect needs network"},
		{text: "command: [a]\naccept: [web]", want: dc.Invalid, says: "accept needs network: private"},
		{text: private + "accept: [web]", want: dc.Invalid, says: "accept needs a service with a port"},
		{text: private + "host: true", want: dc.Invalid, says: "needs a sandbox"},
		{text: private + "connect: [db, ada/db]", want: dc.Invalid, says: "db is given twice"},
		{text: private + "connect: ['db:80']", want: dc.Invalid, says: "lowercase letters"},
		{text: private + "connect: [/db]", want: dc.Invalid, says: "not the name of a user"},
		{text: private + "connect: [a/b/c]", want: dc.Invalid, says: "lowercase letters"},
		{text: private + "name: w\nconnect: [a/s-db]\nhosts: {web: w, DB: s-db}", says: "hosts: {db: s-db, web: w}\n"},
		{text: private + "hosts: {db: s-db}", want: dc.Invalid, says: "neither in connect nor"},
		{text: private + "name: w\nhosts: {localhost: w}", want: dc.Invalid, says: "has a meaning"},
		{text: private + "name: w\nhosts: {'a b': w}", want: dc.Invalid, says: "not a host name"},
		{text: private + "name: w\nhosts: {a: w, A: w}", want: dc.Invalid, says: "given twice"},
		{text: private + "type: service\nexpose: all\naccept: [a]\negress: true", says: "expose: all\negress: true\n"},
		{text: server + "expose: all\nport-map: {443: 80, 80: 8080}", says: "port-map: {80: 8080, 443: 80}"},
		{text: server + "port-map: {80: 8080}", want: dc.Invalid, says: "port-map needs expose: all"},
		{text: server + "expose: all\nport-map: {80: 0}", want: dc.Invalid, says: "between 1 and 65535"},
		{text: server + "expose: all\nport-map: {80: 1, 080: 2}", want: dc.Invalid, says: "80 is given twice"},
		{text: server + long, want: dc.Invalid, says: "MaxPeersBytes"},
		{text: private + "expose: all", want: dc.Invalid, says: "expose needs a service"},
		{text: "command: [a]\negress: true", want: dc.Invalid, says: "egress needs network: private"},
		{text: server + "publish: {http: 8080}", says: "publish: {http: 8080}\n"},
		{text: server + "publish: {http: '127.0.0.1:80  81 80/udp'}", says: "127.0.0.1:80 81 80/udp"},
		{text: server + "publish: {http: 127.0.0.1:80 80}", want: dc.Invalid, says: "80 is given twice"},
		{text: server + "publish: {http: 192.0.2.1:80}", want: dc.Invalid, says: "is not [127.0.0.1:]NUMBER[/udp]"},
		{text: server + "publish: {db: 0}", want: dc.Invalid, says: "publish needs its port"},
		{text: server + "ingress: {host: Shop.example}", says: "ingress: [{host: shop.example, path: /}]\n"},
		{
			text: server + "ingress: [b.example:http/api/, {host: a.example, secret: tls}]",
			says: "ingress: [{host: a.example, path: /, secret: tls}, {host: b.example, path: /api, port: http}]\n",
		},
		{text: server + "ingress: {path: /}", want: dc.Invalid, says: "needs a host"},
		{text: server + "ingress: {host: '*.example'}", want: dc.Invalid, says: "not a host name"},
		{text: server + "ingress: {host: a, path: /b/../c}", want: dc.Invalid, says: "not a plain path"},
		{text: server + "ingress: {host: a, prot: b}", want: dc.Invalid, says: `did you mean "port"`},
		{text: server + "ingress: {host: a, port: b}", want: dc.Invalid, says: "ingress needs its port"},
		{text: server + "ingress: [a, a/]", want: dc.Invalid, says: "a/ is given twice"},
		{text: "command: [a]\nports: {http: 0}\ningress: a", want: dc.Invalid, says: "only for the types"},
		{text: private + "connect: [" + many + "]", want: dc.Invalid, says: "MaxConnect"},
	} {
		sub, err := Read([]byte(tc.text), tc.gate)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(string(sub.Spec.YAML()), sub.Warnings)
		}
		if !errors.Is(err, tc.want) || !strings.Contains(got, tc.says) {
			t.Errorf("%q: got %q, want %v with %q", tc.text, got, tc.want, tc.says)
		}
	}
	s := read(t, server).Spec
	if len(s.StaticPorts()) > 0 || !slices.Contains(s.Requires(), Constraint{SandboxLabel, "==", "true"}) {
		t.Errorf("a private service reserves the host's ports %v, and requires %v", s.StaticPorts(), s.Requires())
	}
	if got := read(t, server+"publish: {http: 8080 8080/udp}").Spec.StaticPorts(); !slices.Equal(got, []uint32{8080}) {
		t.Errorf("a service that publishes port 8080 reserves %v", got)
	}
	for _, key := range []string{"hosts: {a: a}", "expose: all", "publish: {http: 0}", "egress: true", "ingress: a"} {
		if err := read(t, server+"name: a\n"+key).CheckFormat013(shut); !errors.Is(err, dc.Unsupported) {
			t.Errorf("%s before the upgrade is finalized: %v", key, err)
		}
	}
	// A key that is printed unasked would change the digest of every service, and restart it at its next update.
	if got := string(read(t, "command: [a]\nnetwork: host").Text); strings.Contains(got, "network") {
		t.Errorf("the default network is printed: %q", got)
	}
}

func TestPeersAreLeftOutOfTheDigestOnlyWithExposeAll(t *testing.T) {
	const server = "command: [a]\nnetwork: private\ntype: service\nports: {http: 80}\n"
	const peers = "connect: [db]\naccept: [web]\nhosts: {db: db}\n"
	for spec, want := range map[string]bool{server: false, server + "expose: all\n": true} {
		if got := slices.Equal(read(t, spec).Spec.Shape().Digest, read(t, spec+peers).Spec.Shape().Digest); got != want {
			t.Errorf("%q: the digest is the same with peers: %t", spec, got)
		}
	}
}
