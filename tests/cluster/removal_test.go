package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

func (c *Cluster) remove(from, node int) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	return c.Meta(from).RemoveNode(ctx, fmt.Sprint("node", node))
}

func (c *Cluster) setReplicas(ctx context.Context, setting string) error {
	call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewMetaClient(cc).Replicas(ctx, &dcpb.ReplicasRequest{Header: h, Setting: setting})
		return err
	}
	return c.Client(1).Mutate(ctx, dc.MetaGroup, call)
}

func (c *Cluster) waitTolerance(failures uint32) {
	c.t.Helper()
	c.Wait(fmt.Sprint("a tolerance of ", failures), func(st *dcpb.MetaStatusReply) string {
		if st.Tolerance.GetFailures() != failures {
			return st.Tolerance.String()
		}
		return ""
	})
}

func TestARemovalIsRefusedRightAfterAnotherNodeHasDied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		c.waitTolerance(1)
		c.Kill(3)
		if err := c.remove(1, 2); !errors.Is(err, dc.Busy) || !strings.Contains(err.Error(), "already lacks node3") {
			t.Fatalf("got %v, want a refusal that names node3", err)
		}
		c.waitTolerance(0)
		check(t, c.remove(1, 3))
	})
}

func TestANodeThatNeverBecameAVoterCanBeRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 1)
		c.Drop(1, 2)
		c.Add()
		c.Wait("node 2 to be given replicas", func(st *dcpb.MetaStatusReply) string {
			if len(st.Groups[0].Replicas) < 2 {
				return st.Groups[0].String()
			}
			return ""
		})
		c.Kill(2)
		check(t, c.remove(1, 2))
		c.WaitWhole()
	})
}

// Node 1 leads meta, so one of the two runs removes that leader too.
func TestTwoRemovalsAtOnceShrinkAClusterToOneNode(t *testing.T) {
	for _, stays := range []int{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			c := Start(t, 3)
			w := c.writer(t, stays)
			results := make(chan error)
			for _, node := range []int{2, 4 - stays} {
				go func() { results <- c.remove(stays, node) }()
			}
			check(t, errors.Join(<-results, <-results))
			c.Kill(2)
			c.Kill(4 - stays)
			c.WaitWhole()
			w.check(t, c, stays)
			_, err := client.NewKV(c.Client(stays), c.Meta(stays)).CreateTable(t.Context(), "after", 0o755)
			check(t, err)
		})
	}
}

func TestNineMembersGetFiveReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 8)
		c.AddWorker()
		c.waitTolerance(1)
		ninth := c.Add()
		c.waitTolerance(2)
		check(t, c.remove(1, ninth))
		c.Kill(ninth)
		c.settled(t, uint64(ninth))
		c.waitTolerance(2)
		check(t, c.setReplicas(t.Context(), "3"))
		c.WaitWhole()
		c.waitTolerance(1)
	})
}

func TestTheNumberOfReplicasWaitsForTheUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 1, Format(dc.Format013))
		check(t, c.setReplicas(t.Context(), ""))
		for setting, want := range map[string]dc.Kind{"5": dc.Unsupported, "4": dc.Invalid} {
			if err := c.setReplicas(t.Context(), setting); !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", setting, err, want)
			}
		}
	})
}
