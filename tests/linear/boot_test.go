package linear

import (
	"os"
	"strings"
	"testing"

	"missingos/tests/need"
)

// TestBootInAnyOrder follows that section of the operations guide. All three machines start before their network.
func TestBootInAnyOrder(t *testing.T) {
	need.Program(t, "unshare", "hostname")
	if !inOwnNetwork(t) {
		return
	}
	l := newLab(t)
	l.says(1, "init", 0, "10.77.0.1:7770")
	stops := []func(){l.run(1, "")}
	var token string
	await(t, "a join token", func() bool {
		out, exit := l.dcctl(1, "node", "token", "--uses", "2")
		token = strings.TrimSpace(out)
		return exit == 0
	})
	for node := 2; node <= 3; node++ {
		l.says(node, "join --token "+token, 0, address(node))
		stops = append(stops, l.run(node, ""))
	}
	l.awaitAddresses("10.77.0.1:7770", "10.77.0.2:7770", "10.77.0.3:7770")
	for _, stop := range stops {
		stop()
	}

	// The first has only Docker's bridge, and the second a bridge that is not known by its name. The third has another
	// address that works, so the cluster records that.
	for node, bridge := range map[int]string{1: "docker0", 2: "guests"} {
		l.nets[node].Sh("ip address flush dev eth0; ip link add name %s up type bridge; "+
			"ip address add 172.17.0.1/16 dev %[1]s", bridge)
	}
	l.renumber(3, "10.77.0.33/24")
	for node := 1; node <= 3; node++ {
		l.run(node, "")
		await(t, "the node to miss its address", func() bool {
			log, _ := os.ReadFile(l.path(node, "log"))
			return strings.Contains(string(log), "cannot use its former address")
		})
	}
	l.renumber(1, "10.77.0.1/24")
	l.renumber(2, "10.77.0.22/24") // its lease has changed
	l.awaitAddresses("10.77.0.1:7770", "10.77.0.22:7770", "10.77.0.33:7770")
	l.nets[3].Sh("ip address add 10.77.0.3/24 dev eth0")
	l.awaitAddresses("10.77.0.1:7770", "10.77.0.22:7770", "10.77.0.3:7770")
	if got := l.taskAddress(2); got != "10.77.0.22" {
		t.Errorf("a task on the second node gets the address %q", got)
	}
}
