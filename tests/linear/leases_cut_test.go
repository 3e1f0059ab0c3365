//go:build long

package linear

import (
	"testing"
	"time"
)

// A node that is cut off goes on answering from memory, so its leases must end before the others change a row.
func TestLeasedReadsOfNodesThatAreCutOff(t *testing.T) {
	s := startSite(t)
	s.healthyLeader("kv/0")
	var faults []func()
	for i := range 6 {
		faults = append(faults, func() {
			node := (s.healthyLeader("kv/0")+i%2-1)%3 + 1 // the leader and another node in turn
			s.nets[0].sh("ip link set port%d nomaster", node)
			time.Sleep(4 * time.Second)
			s.nets[0].sh("ip link set port%d master hub", node)
		})
	}
	l := &leasedLoad{t: t, mount: func(n int) string { return s.path(n, "dc") }, up: func(int) bool { return true }}
	l.run(faults...)
}
