package cluster

import (
	"fmt"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/node"
)

func TestAReplicaThatDiffersIsFoundUnasked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3, Configure(func(cfg *node.Config) { cfg.CompareEvery = time.Second }))
		c.put(t, 1, "precious")
		c.compare(t, 1, dc.MetaGroup) // so that every replica has applied the row
		victim := c.leaderOf(t, "meta")%3 + 1
		dir := c.nodes[victim-1].dir
		c.Stop(victim)
		flip(t, filepath.Join(dir, "groups", dc.MetaGroup.String(), "shard"), "precious")
		c.Restart(victim)
		written := 0
		c.Wait("the wrong state to be set aside", func(*dcpb.MetaStatusReply) string {
			if kept, _ := filepath.Glob(filepath.Join(dir, "aside", dc.MetaGroup.String()+"-*")); len(kept) > 0 {
				return ""
			}
			written++
			c.put(t, victim%3+1, fmt.Sprint("row", written)) // a group at rest is not compared again
			return "it is in use"
		})
		for _, x := range c.compare(t, 1, dc.MetaGroup).Replicas {
			if x.Differs {
				t.Errorf("after it was rebuilt: %v", x)
			}
		}
	})
}

func TestAComparisonWaitsForTheNextLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		old := c.leaderOf(t, "meta")
		cc, err := c.dialAdmin(c.nodes[old%3])
		if err != nil {
			t.Fatal(err)
		}
		defer cc.Close()
		c.Kill(old)
		q := &dcpb.AdminCompareGroupRequest{Header: &dcpb.Header{}, Group: uint64(dc.MetaGroup)}
		if _, err := dcpb.NewAdminClient(cc).CompareGroup(t.Context(), q); err != nil {
			t.Fatal(err)
		}
		c.Kill((old+1)%3 + 1)
		if _, err := dcpb.NewAdminClient(cc).CompareGroup(t.Context(), q); err == nil {
			t.Fatal("one of three replicas has made a comparison")
		}
	})
}
