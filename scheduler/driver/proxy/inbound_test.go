package proxy

import (
	"testing"

	"missingos/srv/pki"
)

func TestAPortMapClosesThePortsThatItLacks(t *testing.T) {
	p := &proxy{Setup: Setup{PortMap: map[int]int{80: 8080}, Ingress: []int{9000}}}
	for _, tc := range []struct{ arrival, wanted, want int }{
		{AnyPort, 80, 8080}, {AnyPort, 8080, 0}, {8080, 8080, 8080}, {9000, 9000, 0},
	} {
		got, open := p.mapPort(pki.Job{Name: "web", UID: 7}, tc.arrival, tc.wanted)
		if open != (tc.want != 0) || open && got != tc.want {
			t.Errorf("port %d, at %d: got %d and %v, want %d", tc.wanted, tc.arrival, got, open, tc.want)
		}
	}
}
