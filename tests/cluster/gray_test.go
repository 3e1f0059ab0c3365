package cluster

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dcpb"
)

func TestALeaderThatOthersCannotUseStepsAside(t *testing.T) {
	for state, hurt := range map[string]func(c *Cluster, i int){
		dcpb.LinkUnreachable: func(c *Cluster, i int) { c.Drop(1+i%3, i); c.Drop(1+(i+1)%3, i) },
		dcpb.LinkSlow:        func(c *Cluster, i int) { c.Delay(i, 400*time.Millisecond) },
	} {
		t.Run(state, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := Start(t, 3)
				var gray int
				c.Wait("a leader of meta", func(st *dcpb.MetaStatusReply) string {
					if gray = int(st.Groups[0].Leader); gray == 0 {
						return "none"
					}
					return ""
				})
				hurt(c, gray)
				c.Wait("the leaderships to move", func(st *dcpb.MetaStatusReply) string {
					for _, g := range st.Groups {
						if g.Leader == 0 || int(g.Leader) == gray {
							return fmt.Sprintf("node %d leads %s", g.Leader, g.Name)
						}
					}
					named := 0
					for _, l := range st.Links {
						if int(l.To) == gray && l.State == state {
							named++
						}
					}
					if named != 2 {
						return fmt.Sprint("links: ", st.Links)
					}
					return ""
				})
				healthy := 1 + gray%3
				kv := client.NewKV(c.Client(healthy), c.Meta(healthy))
				if _, err := kv.CreateTable(t.Context(), "t", 0o755); err != nil {
					t.Fatal(err)
				}
				c.Heal()
				c.Wait("the node to lead again", func(st *dcpb.MetaStatusReply) string {
					if len(st.Links) > 0 || st.Nodes[gray-1].Leaders == 0 {
						return fmt.Sprint(st.Links, st.Nodes[gray-1])
					}
					return ""
				})
			})
		})
	}
}
