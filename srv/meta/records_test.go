package meta

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/testing/protocmp"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
)

func (f *fleet) watchFrom(version uint64) grpc.ServerStreamingClient[dcpb.MetaWatchReply] {
	f.t.Helper()
	req := &dcpb.MetaWatchRequest{Header: &dcpb.Header{Principal: &dcpb.Principal{Node: 1}}, KnownVersion: version}
	stream, err := dcpb.NewMetaClient(f.Local).Watch(f.t.Context(), req)
	if err != nil {
		f.t.Fatal(err)
	}
	return stream
}

func (f *fleet) receive(stream grpc.ServerStreamingClient[dcpb.MetaWatchReply]) *dcpb.MetaWatchReply {
	f.t.Helper()
	reply, err := stream.Recv()
	if err != nil {
		f.t.Fatal(err)
	}
	return reply
}

func (f *fleet) register(n dc.NodeID, address string) {
	f.t.Helper()
	if err := f.client(n).Register(f.t.Context(), address, "0.12.0", nil); err != nil {
		f.t.Fatal(err)
	}
}

func TestRoutineWorkReadsNoMoreRowsInALargerCluster(t *testing.T) {
	rows := func(nodes int) (read int64) {
		synctest.Test(t, func(t *testing.T) {
			f := startFleet(t, nodes)
			f.register(1, "a:1")
			f.rows.Store(0)
			f.register(5, "b:1")
			f.run(3 * time.Second)
			f.receive(f.watchFrom(0))
			f.refresh(f.client(1).NewNodeView())
			if _, err := f.client(1).Node(t.Context(), "node5"); err != nil {
				t.Fatal(err)
			}
			read = f.rows.Load()
		})
		return read
	}
	if small, large := rows(10), rows(100); large > small {
		t.Errorf("%d rows read with 100 nodes and %d with 10, want no more", large, small)
	}
}

func TestAStreamResumesFromTheCallersVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, 10)
		old := f.receive(f.watchFrom(0)).Map
		f.register(7, "new:1")
		resumed, whole := f.receive(f.watchFrom(old.Version)), f.receive(f.watchFrom(0))
		m := resumed.Map
		if resumed.Reset_ || len(m.Nodes) != 1 || len(m.Groups) != 0 || m.Version != whole.Map.Version {
			t.Errorf("got %v, want node 7 alone", resumed)
		}
		if got := resumed.GetDigest(); got != whole.Map.Digest() || got == old.Digest() {
			t.Errorf("the digest is %x, want %x, which is not %x", got, whole.Map.Digest(), old.Digest())
		}
		if _, err := f.watchFrom(whole.Map.Version + 1).Recv(); !errors.Is(rpc.FromStatus(err), dc.Stale) {
			t.Errorf("a caller that is ahead got %v, want stale", err)
		}
		f.service.hub.restart()
		if diff := cmp.Diff(whole, f.receive(f.watchFrom(0)), protocmp.Transform()); diff != "" {
			t.Errorf("the map made of events differs from the stored one: %s", diff)
		}
	})
}

func TestABurstOfChangesTakesFewMessages(t *testing.T) {
	for _, changes := range []int{50, 2 * watchQueue} {
		synctest.Test(t, func(t *testing.T) {
			f := startFleet(t, 5)
			stream := f.watchFrom(f.receive(f.watchFrom(0)).Map.Version)
			f.receive(stream)
			for i := range changes {
				f.register(4, fmt.Sprint("host:", i+1))
				synctest.Wait() // the stream begins its pause at the first change, however late its goroutine runs
			}
			for messages := 1; ; messages++ {
				reply := f.receive(stream)
				if messages > 3 || reply.Reset_ {
					t.Fatalf("%d changes: message %d has reset %t, want at most 3 without",
						changes, messages, reply.Reset_)
				}
				if nodes := reply.Map.Nodes; nodes[len(nodes)-1].Address == fmt.Sprint("host:", changes) {
					return
				}
			}
		})
	}
}

func TestTheCacheKeepsTheLaterRecordAndForgetsAReplacedState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, h := startFleet(t, 2), newHub()
		address := func(during any) string {
			rec, err := h.read(func(fn func(storage.Reader) error) error {
				if during != nil {
					h.publish([]any{during})
					during = nil
				}
				return f.replica.Local(fn)
			})
			if err != nil {
				t.Fatal(err)
			}
			return rec.nodes[1].Address
		}
		if got := address(&command.MetaNode{Id: 2, Address: "later:1", Record: 1000}); got != "later:1" {
			t.Errorf("a change during the read gave %q", got)
		}
		if got := address(storage.Restored{}); got != "node2:1" {
			t.Errorf("a restore during the read gave %q", got)
		}
	})
}

func TestNodesAreListedPageByPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, 12)
		m := f.client(1)
		if err := m.ForceRemoveNode(t.Context(), "node11"); err != nil {
			t.Fatal(err)
		}
		pages := map[string]string{"": "[first node10 node12]", "node12": "[node2 node3 node4]", "node9": "[]"}
		for after, want := range pages {
			nodes, err := m.Nodes(t.Context(), after, 3)
			var names []string
			for _, n := range nodes {
				names = append(names, n.Name)
			}
			if got := fmt.Sprint(names); err != nil || got != want {
				t.Errorf("after %q: got %s, %v; want %s", after, got, err, want)
			}
		}
		for _, name := range []string{"node11", "node", "\xff"} {
			if _, err := m.Node(t.Context(), name); !errors.Is(err, dc.NotFound) {
				t.Errorf("node %q: got %v, want not found", name, err)
			}
		}
		header := &dcpb.Header{Principal: &dcpb.Principal{Node: 1}}
		all, err := f.service.Status(t.Context(), &dcpb.MetaStatusRequest{Header: header})
		if err != nil {
			t.Fatal(err)
		}
		page, err := f.service.Status(t.Context(), &dcpb.MetaStatusRequest{Header: header, NodeLimit: 1})
		if diff := cmp.Diff(page.GetNodes(), all.Nodes[:1], protocmp.Transform()); err != nil || diff != "" {
			t.Errorf("a page of one node: %v, %s", err, diff)
		}
	})
}
