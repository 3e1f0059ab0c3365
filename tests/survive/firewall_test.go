package survive

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"missingos/tests/internal/binaries"
	"missingos/tests/internal/daemons"
)

func TestDoctorFindsAFirewallBeforeThePortsOfTasks(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("it needs root")
	}
	t.Parallel()
	c := daemons.Start(t, binaries.Real, "")
	finds := func(want ...string) {
		c.Await("the doctor's findings", func() error {
			out, _ := c.Sh(`"$1" --dir "$2"/n1/disk/state doctor | tr -s ' ' | sort`, c.Program("dcctl"), c.Dir)
			got := regexp.MustCompile(`(?m)^\w+ firewall .*`).FindAllString(out, -1)
			if strings.Join(got, "\n") != strings.Join(want, "\n") {
				return fmt.Errorf("got\n%s\nwant %q", out, want)
			}
			return nil
		})
	}
	finds("ok firewall the ports of tasks that were tried are open between the nodes")
	for node, rule := range map[int]string{1: "ip saddr 10.77.0.3 drop", 2: "reject with tcp reset", 3: "reject"} {
		c.Nets[node].Sh(`nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }
			add rule ip wall in tcp dport 61000-65535 %s'`, rule)
	}
	finds("warning firewall n1, n2: cannot reach the ports of tasks on n3 at 10.77.0.3 (connection refused)",
		"warning firewall n1, n3: cannot reach the ports of tasks on n2 at 10.77.0.2 (connection refused)",
		"warning firewall n3: cannot reach the ports of tasks on n1 at 10.77.0.1 (no answer)")
}
