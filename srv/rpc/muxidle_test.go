package rpc

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	health "google.golang.org/grpc/health/grpc_health_v1"
)

func TestAWireWithoutCallsIsClosedAndOpensAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := pipeWire(t, new(atomic.Bool))
		current := func() *link {
			m.mu.Lock()
			defer m.mu.Unlock()
			return m.link
		}
		call := func() {
			t.Helper()
			if _, err := health.NewHealthClient(m).Check(t.Context(), &health.HealthCheckRequest{}); err != nil {
				t.Fatal(err)
			}
		}
		first := waitLink(t, m)
		for range 10 {
			call()
			time.Sleep(IdleTimeout - time.Second)
		}
		if current() != first {
			t.Fatal("a wire in use was closed")
		}
		if time.Sleep(2 * IdleTimeout); current() != nil {
			t.Fatal("an idle wire is still open")
		}
		waitLink(t, m)
		call()
	})
}
