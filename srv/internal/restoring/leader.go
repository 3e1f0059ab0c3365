package restoring

import (
	"context"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/restorepb"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/srv/tree"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
	"missingos/storage/machine/meta"
)

const (
	walkPage  = 1024 // block rows of one group
	maxAsking = 64   // nodes at a time
)

// A Leader changes the block rows of the data groups that its node leads. All its calls may be repeated.
type Leader struct {
	restorepb.UnimplementedLeaderServer
	env   *tree.Env
	files *client.Data
}

// NewLeader makes a node's Leader.
func NewLeader(env *tree.Env, files *client.Data) *Leader { return &Leader{env: env, files: files} }

func (l *Leader) leading(kind string, h *dcpb.Header) (replica.Replica, error) {
	if _, err := rpc.Authorize(h, dc.VerbAdmin, ""); err != nil {
		return nil, err
	}
	if err := l.env.Gates().Check(dc.Format013); err != nil {
		return nil, err
	}
	return l.env.ReplicasOf(kind).Leading(dc.GroupID(h.GetGroup()))
}

// Walk implements restorepb.LeaderServer.
func (l *Leader) Walk(ctx context.Context, req *restorepb.WalkRequest) (*restorepb.WalkReply, error) {
	r, err := l.leading(dc.KindData, req.Header)
	var after file.BlockID
	if err == nil && len(req.After) > 0 {
		after, err = file.ParseBlockID(req.After)
	}
	if err != nil {
		return nil, err
	}
	reply, until := &restorepb.WalkReply{}, r.Clock()+file.RelocateWithin.Milliseconds()
	var page []data.Holding
	err = r.View(ctx, func(rd storage.Reader) error {
		page, reply.SlotsReleased = data.Holdings(rd, after, walkPage), data.LoadShare(rd).GetReleased()
		return nil
	})
	if err != nil {
		return nil, err
	}
	if len(page) == walkPage {
		reply.Next = page[walkPage-1].Block.Bytes()
	}
	page = slices.DeleteFunc(page, func(h data.Holding) bool { return !file.Restoring(h.Nodes) })
	present := l.present(ctx, page)
	var moves []*command.DataMove
	for _, h := range page {
		if !present[h.Block] {
			reply.Absent = append(reply.Absent,
				&restorepb.Block{Id: h.Block.Bytes(), Size: uint32(h.Bytes), Uncompressed: h.Layout.Uncompressed()})
		}
		release := req.Action == restorepb.WalkRequest_RELEASE && present[h.Block]
		if release || req.Action == restorepb.WalkRequest_GIVE_UP {
			nodes := file.WithoutBackup(h.Nodes)
			if len(nodes) == 0 { // a row needs one; this node will say that it lacks the block
				nodes = []dc.NodeID{l.env.Node}
			}
			moves = append(moves, moveTo(h, nodes...))
		}
	}
	moved, err := relocate(ctx, r, until, moves)
	reply.Unreleased = uint64(len(page) - moved)
	return reply, err
}

// present selects the blocks that one of their nodes says it has.
func (l *Leader) present(ctx context.Context, page []data.Holding) map[file.BlockID]bool {
	byNode := map[dc.NodeID][]data.Holding{}
	for _, h := range page {
		for _, n := range h.Nodes {
			if m, known := l.env.Directory.Member(n); known && !m.Down && !m.Removed {
				byNode[n] = append(byNode[n], h)
			}
		}
	}
	var mu sync.Mutex
	present := map[file.BlockID]bool{}
	var asking errgroup.Group
	asking.SetLimit(maxAsking)
	for n, held := range byNode {
		asking.Go(func() error {
			ids := make([]file.BlockID, len(held))
			for i, h := range held {
				ids[i] = h.Block
			}
			sizes, err := l.files.HaveBlocks(ctx, n, ids)
			mu.Lock()
			defer mu.Unlock()
			for i, h := range held {
				if err == nil && int(sizes[i]) == h.Bytes {
					present[h.Block] = true
				}
			}
			return nil
		})
	}
	_ = asking.Wait() // the blocks of a node that does not answer are restored again
	return present
}

// Adopt implements restorepb.LeaderServer. Like a repair, it has the node fetch the blocks. That verifies and syncs the
// copies that are there, and keeps the node from deleting them as surplus before their rows name it.
func (l *Leader) Adopt(ctx context.Context, req *restorepb.AdoptRequest) (*restorepb.Empty, error) {
	r, err := l.leading(dc.KindData, req.Header)
	if err != nil {
		return nil, err
	}
	node, until := dc.NodeID(req.Node), r.Clock()+file.RelocateWithin.Milliseconds()
	var fetches []file.Fetch
	var moves []*command.DataMove
	err = r.View(ctx, func(rd storage.Reader) error {
		fetches, moves = nil, nil
		for _, raw := range req.Blocks {
			id, err := file.ParseBlockID(raw)
			if err != nil {
				return err
			}
			if h, ok := data.Held(rd, id); ok && file.Restoring(h.Nodes) {
				fetches = append(fetches, file.Fetch{Block: id, Bytes: h.Bytes})
				moves = append(moves, moveTo(h, node, file.InBackup))
			}
		}
		return nil
	})
	if err != nil || len(moves) == 0 {
		return &restorepb.Empty{}, err
	}
	failures, err := l.files.FetchBlocks(ctx, node, fetches)
	if err != nil {
		return &restorepb.Empty{}, nil // the next walk finds the blocks absent, as it does those of a refused move
	}
	var verified []*command.DataMove
	for i, m := range moves {
		if failures[i] == nil {
			verified = append(verified, m)
		}
	}
	_, err = relocate(ctx, r, until, verified)
	return &restorepb.Empty{}, err
}

func moveTo(h data.Holding, nodes ...dc.NodeID) *command.DataMove {
	return &command.DataMove{
		Block: h.Block.Bytes(), Was: dc.ConvertIDs[uint64](h.Nodes), Now: dc.ConvertIDs[uint64](nodes),
		Gone: []uint64{uint64(file.InBackup)},
	}
}

// relocate proposes moves, and counts those that were not refused.
func relocate(ctx context.Context, r replica.Replica, untilMs int64, moves []*command.DataMove) (moved int, _ error) {
	if len(moves) == 0 {
		return 0, nil
	}
	op := &command.DataCommand_Relocate{Relocate: &command.DataRelocate{UntilMs: untilMs, Moves: moves}}
	out, err := r.Propose(ctx, r.NewID(), command.Append(nil, &command.DataCommand{Version: data.FirstVersion, Op: op}))
	result := &command.DataResult{}
	if err == nil {
		err = command.Unmarshal(out, result)
	}
	for _, done := range result.Moved {
		if done {
			moved++
		}
	}
	return moved, err
}

// End implements restorepb.LeaderServer.
func (l *Leader) End(ctx context.Context, req *restorepb.EndRequest) (*restorepb.Empty, error) {
	r, err := l.leading(dc.KindMeta, req.Header)
	if err != nil {
		return nil, err
	}
	op := &command.MetaCommand_EndRestore{EndRestore: &command.MetaEndRestore{}}
	body, err := proto.Marshal(&command.MetaCommand{Version: meta.Version, Op: op})
	if err == nil {
		_, err = r.Propose(ctx, r.NewID(), body)
	}
	return &restorepb.Empty{}, err
}
