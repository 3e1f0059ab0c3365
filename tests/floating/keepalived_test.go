//go:build long

package floating

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"missingos/tests/need"
)

var ofKeepalived = netip.MustParsePrefix("10.77.0.102/24")

// startKeepalived runs VRRP with its default timers. The machine with the highest priority gets the address.
func (c *cluster) startKeepalived(node, priority int) (stop func()) {
	dir := c.T.TempDir()
	settings := fmt.Sprintf("vrrp_instance one {\n interface eth0\n virtual_router_id 1\n priority %d\n"+
		" virtual_ipaddress {\n  %s\n }\n}\n", priority, ofKeepalived)
	c.must(os.WriteFile(filepath.Join(dir, "conf"), []byte(settings), 0o644))
	daemon := c.Nets[node].Command("keepalived", "--dont-fork", "--vrrp", "--no-syslog", "--use-file", dir+"/conf",
		"--pid", dir+"/pid", "--vrrp_pid", dir+"/vrrp-pid")
	c.must(daemon.Start())
	stop = func() {
		if daemon.ProcessState == nil {
			_ = daemon.Process.Signal(syscall.SIGTERM)
			_ = daemon.Wait()
		}
	}
	c.T.Cleanup(stop)
	return stop
}

// TestTheSilenceOfAFailoverBesideKeepalived logs the figures of docs/performance.md. The holder also leads meta.
func TestTheSilenceOfAFailoverBesideKeepalived(t *testing.T) {
	need.Program(t, "keepalived")
	c := newUnwatchedCluster(t, nil) // VRRP has two holders for a moment
	c.dcctl(1, "ingress", "start", "--no-tls")
	c.dcctl(1, "address", "add", front4.String())
	c.dcctl(1, "address", "add", front6.String())
	c.startKeepalived(2, 100)
	c.startKeepalived(3, 99)
	for _, event := range slices.Repeat([]string{"a death", "a stop"}, 3) {
		stopKeepalived := c.startKeepalived(1, 101)
		c.lead(1)
		c.move(1, front4, front6)
		c.Await("keepalived", func() error {
			if with := c.machinesWith(ofKeepalived); len(with) != 1 || with[0] != 1 {
				return fmt.Errorf("%v have its address", with)
			}
			return nil
		})
		theirs, stopClient := c.visit(ofKeepalived, 80, ingressRequest, 100*time.Millisecond)
		var start func()
		c.during(event, false, func() {
			if event == "a death" {
				c.client.Sh("ip link set port1 nomaster")
				stopKeepalived() // nobody hears it
				start = c.Kill(1)
			} else {
				stopKeepalived()
				start = c.Stop(1)
			}
		})
		c.awaitAnswer(theirs, time.Now())
		stopClient()
		t.Logf("keepalived was silent for %v", theirs.silence.Round(10*time.Millisecond))
		c.client.Sh("ip link set port1 master hub")
		start()
	}
}
