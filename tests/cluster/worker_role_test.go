package cluster

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// With six nodes that were all members, every node would get replicas and meta would have five.
func TestWorkersHoldNothing(t *testing.T) {
	t.Parallel()
	c := startCutCluster(t)
	workers := []int{c.AddWorker(), c.AddWorker(), c.AddWorker()}
	c.waitCurrent(t, 6)
	c.writeRandom(t, "file", 8*dc.MiB)

	err := c.Meta(1).MoveGroup(t.Context(), client.GroupMove{Group: "lock", From: "node3", To: "node4"})
	if !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), "worker") {
		t.Errorf("moving a replica to a worker: %v", err)
	}
	if err := c.Meta(1).Decommission(t.Context(), "node3"); !errors.Is(err, dc.Busy) {
		t.Errorf("decommissioning one of three members: %v, want busy", err)
	}
	check(t, c.Meta(1).Drain(t.Context(), "node3", true))
	c.rotate(t)
	c.waitCurrent(t, 6)
	c.Kill(workers[2]) // a backup waits for a silent member, but not for this
	if blocks := blocksOf(t, takeCut(t, c.socket(t, 1))); len(blocks) == 0 {
		t.Error("the backup has no blocks")
	}
	c.Wait("the drain to be stuck", func(st *dcpb.MetaStatusReply) string {
		for _, g := range st.Groups {
			if g.Want != 3 || !strings.Contains(fmt.Sprint(g.Reasons), "no other node is available") {
				return fmt.Sprint(g)
			}
		}
		return ""
	})
	for _, i := range workers {
		if !c.identity(uint64(i)).Certificate().Worker {
			t.Errorf("node %d has no worker's certificate after the rotation", i)
		}
		if groups, _ := os.ReadDir(filepath.Join(c.nodes[i-1].dir, "groups")); len(groups) > 0 {
			t.Errorf("node %d has replicas: %v", i, groups)
		}
		held, store := int64(0), filepath.Join(c.nodes[i-1].dir, "blocks")
		check(t, filepath.Walk(store, func(_ string, f os.FileInfo, err error) error {
			if err == nil && !f.IsDir() {
				held += f.Size()
			}
			return err
		}))
		if held > 64*dc.KiB {
			t.Errorf("node %d has %d bytes in its block store", i, held)
		}
	}

	c.greetWithAVerdict(t, uint64(workers[2]), 1)
	select {
	case err := <-c.Node(1).Ended():
		t.Errorf("a worker's verdict has ended a member: %v", err)
	default:
	}
	check(t, c.Meta(1).Decommission(t.Context(), "node4"))
	c.Wait("a worker to be decommissioned", func(st *dcpb.MetaStatusReply) string {
		if st.Nodes[3].State != "removed" {
			return fmt.Sprint(st.Nodes[3])
		}
		return ""
	})
}

// greetWithAVerdict tells a node, in the name of one that is down, that it is a second daemon and an old copy. It fails
// unless that node goes on with the greeting.
func (c *Cluster) greetWithAVerdict(t *testing.T, from, to uint64) {
	t.Helper()
	greet := func(conn io.ReadWriter, _ tls.ConnectionState) (context.Context, error) {
		for _, m := range []proto.Message{
			&dcpb.Hello{Daemon: 1, Address: c.nodes[from-1].address},
			&dcpb.Verdict{Original: "127.0.0.1:1", Seen: &dcpb.Mark{Epoch: 99, Run: 99, Daemon: 99, Count: 99}},
			&dcpb.Mark{},
		} {
			b, _ := proto.Marshal(m)
			var size uint16
			_, err := conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...))
			if err = errors.Join(err, binary.Read(conn, binary.BigEndian, &size)); err != nil {
				return nil, err
			}
			if _, err := io.CopyN(io.Discard, conn, int64(size)); err != nil {
				return nil, err
			}
		}
		return context.Background(), nil
	}
	raw, err := net.Dial("tcp", c.nodes[to-1].address)
	check(t, err)
	defer raw.Close()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	credentials := rpc.ClientCredentials(c.identity(from).Client(dc.NodeID(to)), greet)
	if _, _, err := credentials.ClientHandshake(ctx, "", raw); err != nil {
		t.Errorf("node %d has obeyed a worker's verdict: %v", to, err)
	}
}
