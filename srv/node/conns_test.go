package node

import (
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
)

// The dial stands for any step of connecting that cannot be cancelled, such as a greeting that asks a dead address.
func TestDroppingAConnectionThatIsStillOpeningHoldsUpNoCall(t *testing.T) {
	for _, cause := range []string{"moved", "removed"} {
		t.Run(cause, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var dialling atomic.Int32
				address := "127.0.0.2:1"
				c := &conns{id: &pki.Identity{Node: 1}, open: map[dc.NodeID]*conn{}}
				c.find = func(dc.NodeID) (string, error) { return address, nil }
				c.dial = func(string, string) (net.Conn, error) {
					dialling.Add(1)
					defer dialling.Add(-1)
					time.Sleep(askTimeout)
					return nil, syscall.ETIMEDOUT
				}
				cc, err := c.Conn(2)
				if err != nil {
					t.Fatal(err)
				}
				go func() { _, _ = dcpb.NewClockClient(cc).Wall(t.Context(), &dcpb.ClockRequest{}) }()
				synctest.Wait()

				start := time.Now()
				if cause == "moved" {
					address = "127.0.0.3:1"
				} else {
					c.prune(func(dc.NodeID) bool { return true })
				}
				if next, err := c.Conn(2); err != nil || next == cc || time.Since(start) > 0 {
					t.Errorf("after %v: a new connection: %t, error: %v", time.Since(start), next != cc, err)
				}
				c.Close()
				synctest.Wait()
				if n := dialling.Load(); n > 0 {
					t.Errorf("%d dials outlive Close", n)
				}
			})
		})
	}
}
