package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/node"
)

// moveTo gives node i, which is down, a free port of another host.
func (c *Cluster) moveTo(i, host int) {
	c.t.Helper()
	lis, err := c.net.listen(i, c.net.host(host)+":0")
	if err == nil {
		c.nodes[i-1].address = lis.Addr().String()
		err = lis.Close()
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

// restartWith starts node i with a configuration that holds for this run only.
func (c *Cluster) restartWith(i int, change func(*node.Config)) {
	c.t.Helper()
	before := c.cfg
	Configure(change)(c)
	c.Restart(i)
	c.cfg = before
}

func peers(addresses ...string) func(*node.Config) {
	return func(cfg *node.Config) { cfg.Peers = addresses }
}

// waitAddresses waits until all nodes are up, at the addresses that they have now.
func (c *Cluster) waitAddresses(after string) {
	c.t.Helper()
	c.Wait("the new addresses after "+after, func(st *dcpb.MetaStatusReply) string {
		for i, n := range st.Nodes {
			if n.State != "up" || n.Address != c.nodes[i].address {
				return fmt.Sprintf("node %d is %s at %s", i+1, n.State, n.Address)
			}
		}
		return ""
	})
}

// handOverMeta makes node i lead meta in place of node from. While a replica is down, only a drain moves a leader.
func (c *Cluster) handOverMeta(t *testing.T, from, i int) {
	t.Helper()
	drain := func(on bool) {
		eventually(t, "the drain to be set", func(ctx context.Context) error {
			return c.Meta(i).Drain(ctx, fmt.Sprint("n", from), on)
		})
	}
	eventually(t, "the leader to be chosen", func(ctx context.Context) error {
		return c.Meta(i).MoveGroup(ctx, client.GroupMove{Group: "meta", Leader: fmt.Sprint("n", i)})
	})
	drain(true)
	c.Wait("meta to be led by the node", func(st *dcpb.MetaStatusReply) string {
		if leader := st.Groups[0].Leader; leader != uint64(i) {
			return fmt.Sprint("node ", leader, " leads")
		}
		return ""
	})
	drain(false)
}

func TestNodesFindEachOtherAfterAddressesChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		c.put(t, 1, "before")

		// Only node 1 knows where the other two are, and it does not lead.
		c.Stop(3)
		c.Stop(2)
		c.moveTo(2, 12)
		c.Restart(2)
		c.handOverMeta(t, 1, 2)
		c.moveTo(3, 13)
		c.Restart(3)
		c.waitAddresses("two have moved")

		// Node 1 starts last, so nothing is learned at the start of the others.
		c.stop()
		for i := 1; i <= 3; i++ {
			c.moveTo(i, 20+i)
		}
		c.restartWith(3, peers(c.nodes[0].address))
		c.restartWith(2, peers(c.nodes[1].address, c.nodes[0].address))
		c.Restart(1)
		c.waitAddresses("all have moved")

		// Without node 1 and without --peer.
		c.stop()
		c.nodes[1].address, c.nodes[2].address = c.nodes[2].address, c.nodes[1].address
		c.Restart(2)
		c.Restart(3)
		c.put(t, 2, "swapped")
		c.Restart(1)
		c.waitAddresses("two have swapped")
		c.has(t, 1, "swapped")
		c.has(t, 3, "before")
		c.noAlarm(t)
	})
}

// The advertised address is saved, so a copy of the directory has it too.
func TestACloneWithTheAddressOfItsOriginalIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 1)
		c.Stop(1)
		c.restartWith(1, func(cfg *node.Config) { cfg.Advertise = c.nodes[0].address })
		c.Stop(1)
		copied := c.backup(1)
		c.Restart(1)
		if _, err := c.startClone(1, copied); !errors.Is(err, dc.Exists) {
			t.Fatalf("the clone starts with: %v", err)
		}
	})
}

// addIdle adds a fourth node, which holds no replica.
func (c *Cluster) addIdle(t *testing.T) int {
	t.Helper()
	idle := c.Add()
	if err := c.Meta(1).Drain(t.Context(), "n4", true); err != nil {
		t.Fatal(err)
	}
	c.Wait("the fourth node to be empty", func(st *dcpb.MetaStatusReply) string {
		for _, g := range st.Groups {
			if slices.ContainsFunc(g.Replicas, func(r *dcpb.AdminReplica) bool { return r.Node == 4 }) {
				return "it holds " + g.Name
			}
		}
		return ""
	})
	return idle
}

func TestHoldersOfMetaFindEachOtherThroughANodeThatHoldsNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		link := c.addIdle(t)
		c.stop()
		for i := 1; i <= link; i++ {
			c.moveTo(i, 10+i)
		}
		// The link has met node 1 before node 2 starts, and node 2 knows nobody.
		c.restartWith(link, peers(c.nodes[1].address))
		c.restartWith(1, peers(c.nodes[link-1].address))
		c.Restart(2)
		eventually(t, "meta to have a leader", func(ctx context.Context) error {
			_, err := c.Meta(1).ClusterStatus(ctx)
			return err
		})
	})
}

// Nobody calls a node without replicas, and it knows none of the new addresses.
func TestANodeThatStayedIsFoundByThoseThatMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		idle := c.addIdle(t)
		c.Stop(idle)
		for i := 1; i <= 3; i++ {
			c.Stop(i)
			c.moveTo(i, 10+i)
		}
		for i := 1; i <= 3; i++ {
			c.restartWith(i, peers(c.nodes[0].address))
		}
		c.put(t, 1, "moved")
		c.Restart(idle)
		c.Wait("the fourth node to be heard", func(st *dcpb.MetaStatusReply) string {
			if state := st.Nodes[idle-1].State; state != "draining" {
				return state
			}
			return ""
		})
		c.has(t, idle, "moved")
	})
}

func TestAnOldCopyIsNoticedAfterAllAddressesHaveChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		c.Stop(2)
		old := c.backup(2)
		c.Restart(2)
		c.put(t, 2, "after the backup")
		c.stop()
		c.restore(2, old)
		for i := 1; i <= 3; i++ {
			c.moveTo(i, 10+i)
		}
		for i := 1; i <= 3; i++ {
			c.restartWith(i, peers(c.nodes[0].address))
		}
		c.waitRecovered(t, 2)
		c.waitAddresses("the restore")
		c.has(t, 2, "after the backup")
	})
}

func TestAnAddressThatTheClusterCannotReachDoesNotSpendTheToken(t *testing.T) {
	t.Parallel()
	c := Start(t, 1)
	token, listen := c.Token(t.Context()), c.net.host(2)+":0"
	closed, err := c.net.listen(3, c.net.host(3)+":0")
	if err == nil {
		err = closed.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	setup := node.Setup{Dir: t.TempDir(), Name: "second", Listen: listen}
	for address, cause := range map[string]string{
		closed.Addr().String(): "connection refused",
		c.nodes[0].address:     "another machine or program answers",
	} {
		setup.Advertise = address
		_, _, err := setup.Join(t.Context(), token)
		if err == nil || !strings.Contains(err.Error(), cause) || !strings.Contains(err.Error(), "--advertise") {
			t.Errorf("advertising %s: %v; want %q and advice", address, err, cause)
		}
	}
	setup.Advertise = ""
	id, address, err := setup.Join(t.Context(), token)
	if err != nil {
		t.Fatal(err)
	}
	if host, port, _ := net.SplitHostPort(address); id.Node != 2 || host != c.net.host(2) || port == "0" {
		t.Errorf("joined as %s at %s", id.Node, address)
	}
}
