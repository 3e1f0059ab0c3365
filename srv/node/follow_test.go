package node

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// directoryOf is node 1's directory in a cluster whose meta group is on node 2.
func directoryOf(dir string, nodes uint64) *directory {
	m := &dcpb.MetaMap{Version: 1, Groups: []*dcpb.MetaMapGroup{{Id: uint64(dc.MetaGroup), Nodes: []uint64{2}}}}
	for id := range nodes {
		m.Nodes = append(m.Nodes, &dcpb.MetaMapNode{Id: id + 1, Name: fmt.Sprint("node", id+1)})
	}
	return newDirectory(1, dir, m, slog.New(slog.DiscardHandler))
}

func nodeChange(version uint64, n *dcpb.MetaMapNode) *dcpb.MetaWatchReply {
	return &dcpb.MetaWatchReply{Map: &dcpb.MetaMap{Version: version, Nodes: []*dcpb.MetaMapNode{n}}}
}

func TestALargeMapIsSavedSeldomUnlessTheNodeNeedsTheChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := directoryOf(t.TempDir(), 2000)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go d.keepSaved(ctx, d.changes())
		expect := func(what string, version uint64) {
			t.Helper()
			synctest.Wait()
			if m, err := loadMap(d.dir); err != nil || m.Version != version {
				t.Fatalf("%s: version %d is on disk (%v), want %d", what, m.GetVersion(), err, version)
			}
		}
		for version := uint64(2); version <= 50; version++ {
			d.apply(nodeChange(version, &dcpb.MetaMapNode{Id: 100 + version}))
			expect("other nodes change", 2)
		}
		time.Sleep(2000 * savePausePerNode)
		expect("after the pause", 50)
		d.apply(nodeChange(51, &dcpb.MetaMapNode{Id: 2, Address: "new:1"}))
		expect("a member of meta moves", 51)
		for i, holder := range []uint64{1, 3} {
			groups := []*dcpb.MetaMapGroup{{Id: 9, Nodes: []uint64{holder}}}
			d.apply(&dcpb.MetaWatchReply{Map: &dcpb.MetaMap{Version: uint64(52 + i), Groups: groups}})
			expect("a group comes or goes", uint64(52+i))
		}
		d.apply(nodeChange(54, &dcpb.MetaMapNode{Id: 7}))
		stop()
		expect("at the end", 54)
	})
}

func TestAMapThatDiffersFromTheClustersIsFetchedWhole(t *testing.T) {
	d, truth := directoryOf(t.TempDir(), 3), directoryOf(t.TempDir(), 3).snapshot()
	resumed := func() *dcpb.MetaWatchReply {
		return &dcpb.MetaWatchReply{Map: &dcpb.MetaMap{Version: 1}, Digest: new(truth.Digest())}
	}
	if !d.apply(resumed()) || d.mismatch {
		t.Fatal("an equal map was refused")
	}
	truth.Nodes[2].Address = "elsewhere:1"
	if d.apply(resumed()) || !d.mismatch {
		t.Fatal("a different map went unnoticed")
	}
	if !d.apply(&dcpb.MetaWatchReply{Reset_: true, Map: truth}) || d.mismatch || !d.apply(resumed()) {
		t.Error("the whole map did not correct it")
	}
}

func TestAMapThatKeepsUpWithConstantChangeIsFresh(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, resyncs := directoryOf(t.TempDir(), 3), 0
		d.resync = func() { resyncs++ }
		for version := uint64(2); version < 20; version++ {
			d.confirm(version)
			d.apply(nodeChange(version, &dcpb.MetaMapNode{Id: 3}))
			time.Sleep(time.Second)
		}
		if !d.fresh(mapFreshness) || resyncs > 0 {
			t.Fatalf("one change behind: fresh %t after %d new streams, want true and 0", d.fresh(mapFreshness), resyncs)
		}
		for range 6 {
			d.confirm(20)
			time.Sleep(time.Second)
		}
		if d.fresh(mapFreshness) || resyncs == 0 {
			t.Errorf("stuck: fresh %t after %d new streams, want false and some", d.fresh(mapFreshness), resyncs)
		}
	})
}

// mapSource is a replica of meta that sends its changes and then stays silent.
type mapSource struct {
	dcpb.UnimplementedMetaServer
	changes []*dcpb.MetaWatchReply
}

func (s mapSource) Watch(_ *dcpb.MetaWatchRequest, out grpc.ServerStreamingServer[dcpb.MetaWatchReply]) error {
	for _, change := range s.changes {
		if err := out.Send(change); err != nil {
			return err
		}
	}
	<-out.Context().Done()
	return out.Context().Err()
}

type mapSources map[dc.NodeID]mapSource

func (s mapSources) Conn(n dc.NodeID) (grpc.ClientConnInterface, error) {
	conn := rpc.NewLocal()
	dcpb.RegisterMetaServer(conn, s[n])
	return conn, nil
}

func TestANodeStopsFollowingItsOwnReplicaOfMetaWhenThatIsStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := directoryOf(t.TempDir(), 2)
		groups := []*dcpb.MetaMapGroup{{Id: uint64(dc.MetaGroup), Nodes: []uint64{1, 2}}}
		d.apply(&dcpb.MetaWatchReply{Map: &dcpb.MetaMap{Version: 2, Groups: groups}})
		sources := mapSources{2: {changes: []*dcpb.MetaWatchReply{nodeChange(3, &dcpb.MetaMapNode{Id: 3})}}}
		var following sync.WaitGroup
		following.Go(func() { d.follow(t.Context(), sources) })
		t.Cleanup(following.Wait)
		for range 10 {
			d.confirm(3)
			time.Sleep(heartbeatEvery)
		}
		if got := d.snapshot().Version; got != 3 {
			t.Errorf("the map has version %d, want 3", got)
		}
	})
}

func TestTheOldestVersionIsFollowedChangeByChange(t *testing.T) {
	dir := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		d := directoryOf(dir, 3)
		for version := range uint64(30) {
			change := &dcpb.MetaMap{Version: version + 2}
			for _, id := range rapid.SliceOfN(rapid.Uint64Range(1, 5), 1, 3).Draw(t, "nodes") {
				change.Nodes = append(change.Nodes, &dcpb.MetaMapNode{
					Id: id, Name: fmt.Sprint("node", id), Removed: rapid.Bool().Draw(t, "removed"),
					Version: rapid.SampledFrom([]string{"", "0.10.0", "0.11.0", "0.12.0"}).Draw(t, "version"),
				})
			}
			d.apply(&dcpb.MetaWatchReply{Map: change})
			got, want := d.oldest.Load(), oldestOf(d.nodes)
			if (got == nil) != (want == nil) || got != nil && got.version != want.version {
				t.Fatalf("the oldest is %v, want %v", got, want)
			}
		}
	})
}

func TestPartialAndWholeRepliesGiveTheUnusableNodes(t *testing.T) {
	type reply = dcpb.MetaHeartbeatReply
	type ids = []uint64
	var u unusableNodes
	for i, step := range []struct {
		reply      *reply
		changed    bool
		down, full ids
	}{
		{&reply{DownNodes: ids{5, 3}, FullNodes: ids{2}}, true, ids{3, 5}, ids{2}},
		{&reply{Partial: true}, false, ids{3, 5}, ids{2}},
		{
			&reply{Partial: true, ChangedNodes: ids{5, 1}, DownNodes: ids{1}, FullNodes: ids{5}},
			true,
			ids{1, 3},
			ids{2, 5},
		},
		{&reply{DownNodes: ids{3, 1}, FullNodes: ids{5, 2}}, false, ids{1, 3}, ids{2, 5}},
		{&reply{}, true, nil, nil},
	} {
		changed := u.update(step.reply)
		if changed != step.changed || !slices.Equal(u.down, step.down) || !slices.Equal(u.full, step.full) {
			t.Errorf("step %d: got %t, %v, %v; want %v", i, changed, u.down, u.full, step)
		}
	}
}
