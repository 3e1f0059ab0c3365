package job_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

func TestAPlanWarnsOfAPortThatNoNodeWouldPublish(t *testing.T) {
	simulate(t, 2, func(c *cluster) {
		report := func(ports ...string) {
			for i := range ports {
				if c.nodes[i].lowestPort.Store(nil); ports[i] != "" {
					c.nodes[i].lowestPort.Store(&ports[i])
				}
			}
			time.Sleep(time.Minute)
		}
		spec := func(port int, keys string) []byte {
			return fmt.Appendf(nil, "{name: web, type: service, command: [date], network: private, ports: {a: 80}, "+
				"publish: {a: %d}, %s}", port, keys)
		}
		check := func(name string, p dc.Principal, spec []byte, want bool) {
			plan, err := c.jobs.Plan(c.as(p), spec)
			if got := strings.Contains(plan, "warning: "+jobspec.LowPortWarning); err != nil || got != want {
				c.t.Errorf("%s: got %q, %v", name, plan, err)
			}
		}
		user := login(1000)
		report("1024", "1024")
		check("a user", user, spec(80, ""), true)
		check("root", admin, spec(80, ""), false)
		check("the lowest free port", user, spec(1024, ""), false)
		check("any port", user, spec(0, ""), false)
		check("no node matches", user, spec(80, "constraints: [rack == r]"), false)
		report("1024", "")
		check("a node of 0.15", user, spec(80, ""), false)
		report("1024", "80")
		check("one node allows it", user, spec(80, ""), false)
		check("the job avoids that node", user, spec(80, "constraints: [node == n1]"), true)

		_, err := c.jobs.Submit(c.as(user), "", spec(80, ""))
		want(c.t, "the submission", err, "")
		report("1024", "1024")
		check("a job that has the port already", user, spec(80, ""), false)
		check("an update of that", user, spec(80, "args: [-u]"), true)
	})
}
