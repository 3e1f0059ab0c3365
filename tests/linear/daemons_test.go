package linear

import (
	"context"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"missingos/tests/internal/localcluster"
)

// daemons are three dcd processes on this machine, made by `dcctl local up`.
type daemons struct {
	*localcluster.Cluster
	t  *testing.T
	up [3]atomic.Bool
}

// dirVariable names the directory of a running cluster to use instead of a new one.
const dirVariable = "DC_LINEAR_DIR"

func startDaemons(t *testing.T) *daemons {
	t.Helper()
	d := &daemons{t: t}
	d.Cluster = localcluster.Start(t, len(d.up), dirVariable)
	for i := range d.up {
		d.up[i].Store(true)
	}
	return d
}

// dcctl fails the test if the command fails.
func (d *daemons) dcctl(args ...string) string {
	out, err := d.Dcctl(args...)
	if err != nil {
		d.t.Errorf("dcctl %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

// trouble kills the leaders of kv and lock in turn with SIGKILL and starts them again, until ctx ends.
func (d *daemons) trouble(ctx context.Context) {
	for n := 0; pause(ctx, time.Second); n++ {
		i := d.leader([]string{"kv/0", "lock"}[n%2])
		if i == 0 {
			continue
		}
		d.t.Logf("kill node %d", i)
		d.dcctl("local", "kill", strconv.Itoa(i))
		d.up[i-1].Store(false)
		pause(ctx, 2500*time.Millisecond)
		d.dcctl("local", "start", strconv.Itoa(i))
		d.up[i-1].Store(true)
	}
}

// leader reads a group's leader from the table of `dcctl status`: NAME ID KIND LEADER ...
func (d *daemons) leader(group string) int {
	for line := range strings.Lines(d.dcctl("status")) {
		f := strings.Fields(line)
		if len(f) > 3 && f[0] == group {
			n, _ := strconv.Atoi(strings.TrimPrefix(f[3], "n"))
			return n
		}
	}
	return 0
}
