package chaos

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"missingos/tests/internal/localcluster"
)

const nodes = 3

// cluster is three daemons made by `dcctl local up`.
type cluster struct {
	*localcluster.Cluster
	writeBack bool // data/chaos has it
	deferred  int  // the most changes that one daemon was seen to have answered from memory
}

// dirVariable names the directory of a running cluster to use instead of a new one.
const dirVariable = "DC_CHAOS_DIR"

func newCluster(t *testing.T) *cluster {
	t.Helper()
	return &cluster{Cluster: localcluster.Start(t, nodes, dirVariable)}
}

// healed waits until every mount shows every tree.
func (c *cluster) healed(t *testing.T, trees []string) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for n := 1; n <= nodes; n++ {
		for _, tree := range trees {
			for {
				_, err := os.ReadDir(filepath.Join(c.Mount(n), tree, "chaos"))
				if err == nil {
					break
				}
				if time.Now().After(deadline) {
					t.Fatalf("the cluster did not heal: %v\n%s", err, c.state())
				}
				time.Sleep(100 * time.Millisecond)
			}
		}
	}
}

// state is the ends of the daemons' logs and the status, for the text of a failure.
func (c *cluster) state() string {
	status, _ := c.Dcctl("status")
	return c.Logs() + status
}
