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
	// A key that is printed unasked would change the digest of every service, and restart it at its next update.
	if got := string(read(t, "command: [a]\nnetwork: host").Text); strings.Contains(got, "network") {
		t.Errorf("the default network is printed: %q", got)
	}
}
