package jobspec

import (
	"errors"
	"strings"
	"testing"
	"time"

	"missingos/srv/dc"
)

func TestOnlyARouteWithATimeoutNeedsFormat014(t *testing.T) {
	const service = "name: a\ntype: service\ncommand: [a]\nports: {http: 0}\ningress: "
	shut := func() error { return dc.Unsupported }
	plain, slow := read(t, service+"{host: a}"), read(t, service+"{host: a, timeout: 10m}")
	if err := plain.CheckFormat014(shut); err != nil || strings.Contains(string(plain.Text), "timeout") {
		t.Errorf("got %v for %s", err, plain.Text)
	}
	if err := slow.CheckFormat014(shut); !errors.Is(err, dc.Unsupported) {
		t.Errorf("before the upgrade is finalized: %v", err)
	}
	if err := slow.CheckFormat014(nil); err != nil || slow.Spec.Ingress[0].Timeout != 10*time.Minute {
		t.Errorf("got %v for %s", err, slow.Text)
	}
	if _, err := Read([]byte(service+"{host: a, timeout: 0s}"), nil); !errors.Is(err, dc.Invalid) {
		t.Errorf("a timeout of zero: %v", err)
	}
}
