package agent

import (
	"testing"

	"missingos/srv/dc"
)

func TestNoTaskGetsThePortsThatDoctorTries(t *testing.T) {
	a := &Agent{held: map[numbered]bool{}}
	for port := uint32(dc.FirstDynamicPort); port < 65528; port++ {
		a.held[numbered{number: port}] = true
	}
	if port := a.freePort(); port != 0 {
		t.Errorf("a task gets port %d", port)
	}
}
