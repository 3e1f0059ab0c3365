package cluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"missingos/srv/dc"
)

func TestANodeThatLostItsLogsComesBackAsANewMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		w := c.writer(t, 2)
		c.settled(t)
		c.Kill(1) // the founder, which was once the only voter of every group
		for _, name := range []string{"log", "groups"} {
			if err := os.RemoveAll(filepath.Join(c.nodes[0].dir, name)); err != nil {
				t.Fatal(err)
			}
		}
		c.Restart(1)
		for _, g := range c.status(t).Groups {
			caller := c.raftCaller(2, 1, g.Id)
			eventually(t, "a new replica of "+dc.GroupID(g.Id).String(), func(ctx context.Context) error {
				p, err := caller.progress(ctx)
				if err == nil && (p.Incarnation == 0 || p.LastIndex == 0) {
					return fmt.Errorf("progress: %v", p)
				}
				return err
			})
		}
		c.settled(t)
		c.Kill(3) // the majority now needs node 1
		c.put(t, 1, "after")
		w.check(t, c, 1)
	})
}
