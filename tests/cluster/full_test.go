package cluster

import (
	"context"
	"errors"
	"strings"
	"testing"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/node"
)

// restartFull starts node i again with a reserve that its disk cannot have, and waits until the cluster knows.
func restartFull(c *Cluster, i int) {
	c.Stop(i)
	usual := c.cfg
	c.cfg = func(cfg *node.Config) { usual(cfg); cfg.ReserveBytes = 1 << 60 }
	c.Restart(i)
	c.cfg = usual
	c.Wait("a full node", func(st *dcpb.MetaStatusReply) string {
		for _, n := range st.Nodes {
			if n.Id == uint64(i) && strings.Contains(strings.Join(n.Notices, ""), "its disk is full") {
				return ""
			}
		}
		return "no notice"
	})
}

func TestGrowthStopsWhenTooFewNodesHaveSpace(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		options []Option
		spare   bool
	}{
		"finalized": {spare: true},
		// A full follower of 0.12 would take entries until its daemon dies.
		"beside 0.12": {options: []Option{Format012()}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := Start(t, 3, test.options...)
			ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
			defer cancel()
			kv := client.NewKV(c.Client(1), c.Meta(1))
			table, err := kv.CreateTable(ctx, "t", 0o755)
			if err != nil {
				t.Fatal(err)
			}
			write := func() error {
				_, err := kv.Load(ctx, table, []client.KVPair{{Key: "row", Value: []byte("x")}})
				return err
			}
			if restartFull(c, 3); test.spare {
				for range 100 {
					if err := write(); err != nil {
						t.Fatalf("with one node full: %v", err)
					}
				}
				restartFull(c, 2)
			}
			for err := write(); !errors.Is(err, dc.NoSpace); err = write() {
				if err != nil {
					t.Fatalf("got %v, want no space", err)
				}
			}
		})
	}
}
