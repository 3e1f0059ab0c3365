package localcluster

import (
	"encoding/json"
	"os"
	"testing"
)

// Run is [Cluster.Dcctl] for a command that must succeed.
func (c *Cluster) Run(t *testing.T, args ...string) string {
	t.Helper()
	out, err := c.Dcctl(args...)
	if err != nil {
		t.Fatalf("dcctl %v: %v\n%s\n%s", args, err, out, c.Logs())
	}
	return out
}

// Listen starts the listeners of a protocol on free ports, or changes their flags, and returns their addresses. It
// skips the test without root.
func (c *Cluster) Listen(t *testing.T, protocol string, flags ...string) []string {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root can start a listener")
	}
	c.Run(t, append([]string{protocol, "start", "--port", "0"}, flags...)...)
	var status struct{ Endpoints []string }
	if err := json.Unmarshal([]byte(c.Run(t, protocol, "status", "--json")), &status); err != nil {
		t.Fatal(err)
	}
	return status.Endpoints
}
