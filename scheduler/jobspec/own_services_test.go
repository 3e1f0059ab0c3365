package jobspec

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/dc"
)

func TestOwnServicesNeedAPrivateNetworkAndAFinalizedCluster(t *testing.T) {
	const spec = "command: [a]\nslurm: true\nsbatch: {name: a, own-services: true}\n"
	if _, err := Read([]byte(spec), nil); err == nil || !strings.Contains(err.Error(), "needs network: private") {
		t.Errorf("on the node's network: got %v", err)
	}
	sub := read(t, spec+"network: private\negress: true")
	if err := sub.CheckFormat016(func() error { return dc.Unsupported }); !errors.Is(err, dc.Unsupported) {
		t.Errorf("before the upgrade is finalized: got %v", err)
	}
}
