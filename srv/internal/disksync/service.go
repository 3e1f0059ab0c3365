package disksync

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
	"missingos/srv/guard"
	"missingos/srv/internal/disksync/syncpb"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

// answerWithin is how long a node waits for its disks before it answers that they are pending.
const answerWithin = 500 * time.Millisecond

// Config is what the services of one node need.
type Config struct {
	Env *tree.Env
	// Local syncs this node's disks, as driver.Driver.SyncDisks does.
	Local func(ctx context.Context, id uint64, images []uint64) (found, pending bool, _ error)
	// Held lists the disks that tasks hold in a tree.
	Held func(ctx context.Context, top file.Ino) ([]*work.Volume, error)
}

// Parts returns the services. Any user may ask for a sync, as sync(1) allows on one machine.
func Parts(cfg Config) tree.Parts {
	return tree.Parts{
		Register:       func(r grpc.ServiceRegistrar) { syncpb.RegisterNodeServer(r, nodeServer{Config: cfg}) },
		RegisterDirect: func(r grpc.ServiceRegistrar) { syncpb.RegisterTreeServer(r, treeServer{Config: cfg}) },
		Guard:          guard.Table{syncpb.Tree_Sync_FullMethodName: {Class: guard.User}},
	}
}

type nodeServer struct {
	syncpb.UnimplementedNodeServer
	Config
}

func (s nodeServer) Sync(ctx context.Context, q *syncpb.SyncRequest) (*syncpb.SyncReply, error) {
	if _, err := rpc.Authorize(q.Header, dc.VerbAdmin, ""); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, answerWithin)
	defer cancel()
	found, pending, err := s.Local(ctx, q.Id, q.Images)
	return &syncpb.SyncReply{Found: found, Pending: pending}, err
}

type treeServer struct {
	syncpb.UnimplementedTreeServer
	Config
}

func (s treeServer) Sync(ctx context.Context, q *syncpb.SyncRequest) (*syncpb.SyncReply, error) {
	if _, err := rpc.Authorize(q.Header, dc.VerbUse, "data"); err != nil {
		return nil, err
	}
	group, kind := dc.GroupID(q.Header.GetGroup()), dc.KindJobs
	if catalog, err := s.Env.Client.Group(catalogGroup); err == nil && catalog == group {
		kind = dc.KindData
	}
	if _, err := s.Env.ReplicasOf(kind).Leading(group); err != nil {
		return nil, err
	}
	ctx = dc.WithPrincipal(ctx, dc.System(s.Env.Node))
	if kind == dc.KindData {
		return askNodes(ctx, s.Env, &syncpb.SyncRequest{Id: q.Id}, func(tree.Member) bool { return true }), nil
	}
	disks, err := s.Held(ctx, file.Ino(q.Top))
	if err != nil || len(disks) == 0 {
		return &syncpb.SyncReply{}, err
	}
	request, holders := &syncpb.SyncRequest{Id: q.Id}, map[string]bool{}
	for _, v := range disks {
		holders[v.Node], request.Images = true, append(request.Images, v.Image)
	}
	if len(disks) > dc.MaxScanPage { // each node would get the whole list
		request.Images = nil
	}
	return askNodes(ctx, s.Env, request, func(n tree.Member) bool { return holders[n.Name] }), nil
}

// askNodes makes one call to each selected node, and sums up the replies.
func askNodes(
	ctx context.Context, env *tree.Env, q *syncpb.SyncRequest, selected func(tree.Member) bool,
) *syncpb.SyncReply {
	all := &syncpb.SyncReply{}
	call := tree.Call{Method: syncpb.Node_Sync_FullMethodName, Request: q}
	call.Nodes = slices.DeleteFunc(slices.Clone(env.Fanout.Members()), func(n tree.Member) bool { return !selected(n) })
	if len(call.Nodes) == 0 {
		return all
	}
	missing := tree.Each(ctx, env.Fanout, call, func(_ tree.Member, one *syncpb.SyncReply) {
		all.Found, all.Pending = all.Found || one.Found, all.Pending || one.Pending
	})
	for _, m := range missing {
		if !errors.Is(m.Err, dc.Unsupported) { // a node of 0.14 syncs only every 30 s
			all.Silent = append(all.Silent, m.Node.Name)
		}
	}
	return all
}
