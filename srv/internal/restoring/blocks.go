package restoring

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/restorepb"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

const (
	// maxPutBytes bounds the blocks of one Put, which are held in memory.
	maxPutBytes = 4 * dc.MaxBlockBytes
	// comparedNodes is how many random nodes are asked for their free space for each Put.
	comparedNodes = 4
	pollEvery     = 50 * time.Millisecond
)

// Blocks serves `dcctl backup restore-blocks`. The admin socket has checked who calls it.
type Blocks struct {
	restorepb.UnimplementedBlocksServer
	env   *tree.Env
	files *client.Data
}

// NewBlocks makes a node's Blocks.
func NewBlocks(env *tree.Env, files *client.Data) *Blocks { return &Blocks{env: env, files: files} }

// targets lists the nodes that may take blocks, in random order.
func (b *Blocks) targets() []dc.NodeID {
	nodes := slices.DeleteFunc(slices.Clone(b.env.Writable()), func(n dc.NodeID) bool {
		m, _ := b.env.Directory.Member(n)
		return m.Down
	})
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	return nodes
}

// freeBytes is 0 for a node that does not answer.
func (b *Blocks) freeBytes(ctx context.Context, n dc.NodeID) int64 {
	store, _ := b.files.StoreSpace(ctx, n)
	return store.Free
}

// Space implements restorepb.BlocksServer.
func (b *Blocks) Space(ctx context.Context, _ *restorepb.Empty) (*restorepb.SpaceReply, error) {
	var free atomic.Int64
	var asking errgroup.Group
	asking.SetLimit(maxAsking)
	for _, n := range b.targets() {
		asking.Go(func() error { free.Add(b.freeBytes(ctx, n)); return nil })
	}
	err := asking.Wait()
	return &restorepb.SpaceReply{FreeBytes: free.Load()}, err
}

type leaderCall[R any] func(context.Context, restorepb.LeaderClient, *dcpb.Header) (R, error)

func onLeader[R any](ctx context.Context, env *tree.Env, g dc.GroupID, call leaderCall[R]) (reply R, _ error) {
	err := env.Client.Query(ctx, g, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = call(ctx, restorepb.NewLeaderClient(cc), h)
		return err
	})
	return reply, err
}

// onDataLeaders calls the leaders of all data groups at once.
func onDataLeaders[R any](ctx context.Context, env *tree.Env, call leaderCall[R]) ([]R, error) {
	groups := slices.DeleteFunc(slices.Clone(env.Map().GetGroups()),
		func(g *dcpb.MetaMapGroup) bool { return g.Kind != dc.KindData })
	replies := make([]R, len(groups))
	var calls errgroup.Group
	for i, g := range groups {
		calls.Go(func() (err error) {
			replies[i], err = onLeader(ctx, env, dc.GroupID(g.Id), call)
			return err
		})
	}
	return replies, calls.Wait()
}

// Walk implements restorepb.BlocksServer. The page ends where the first of the groups' pages does.
func (b *Blocks) Walk(ctx context.Context, req *restorepb.WalkRequest) (*restorepb.WalkReply, error) {
	pages, err := onDataLeaders(ctx, b.env,
		func(ctx context.Context, c restorepb.LeaderClient, h *dcpb.Header) (*restorepb.WalkReply, error) {
			return c.Walk(ctx, &restorepb.WalkRequest{Header: h, After: req.After, Action: req.Action})
		})
	if err != nil {
		return nil, err
	}
	all := &restorepb.WalkReply{}
	for _, p := range pages {
		all.Absent = append(all.Absent, p.Absent...)
		all.Unreleased, all.SlotsReleased = all.Unreleased+p.Unreleased, all.SlotsReleased+p.SlotsReleased
		if len(p.Next) > 0 && (all.Next == nil || bytes.Compare(p.Next, all.Next) < 0) {
			all.Next = p.Next
		}
	}
	all.Absent = slices.DeleteFunc(all.Absent,
		func(x *restorepb.Block) bool { return all.Next != nil && bytes.Compare(x.Id, all.Next) > 0 })
	slices.SortFunc(all.Absent, func(x, y *restorepb.Block) int { return bytes.Compare(x.Id, y.Id) })
	all.Absent = slices.CompactFunc(all.Absent, func(x, y *restorepb.Block) bool { return bytes.Equal(x.Id, y.Id) })
	return all, nil
}

// A receivedBlock is a block with all its pieces.
type receivedBlock struct {
	*restorepb.Block
	id   file.BlockID
	data []byte
}

// Put implements restorepb.BlocksServer. It tries the emptiest of a few nodes first, and in the end all.
func (b *Blocks) Put(stream grpc.ClientStreamingServer[restorepb.BlockPiece, restorepb.Empty]) error {
	blocks, err := receiveBlocks(stream.Recv)
	if err != nil {
		return err
	}
	ctx := stream.Context()
	var refusal error
	for nodes := range slices.Chunk(b.targets(), comparedNodes) {
		free := map[dc.NodeID]int64{}
		for _, n := range nodes {
			free[n] = b.freeBytes(ctx, n)
		}
		slices.SortFunc(nodes, func(x, y dc.NodeID) int { return cmp.Compare(free[y], free[x]) })
		for _, n := range nodes {
			stored, err := b.store(ctx, n, blocks)
			if !errors.Is(refusal, dc.NoSpace) {
				refusal = err
			}
			if err := b.adopt(ctx, n, blocks[:stored]); err != nil {
				return err
			}
			if blocks = blocks[stored:]; len(blocks) == 0 {
				return stream.SendAndClose(&restorepb.Empty{})
			}
		}
	}
	refusal = cmp.Or[error](refusal, dc.NoSpace) // full nodes are not writable
	return dc.Errorf(dc.KindOf(refusal), "", "", "no node takes further blocks (%w); add nodes and repeat this",
		refusal)
}

func receiveBlocks(next func() (*restorepb.BlockPiece, error)) (blocks []receivedBlock, _ error) {
	malformed := dc.Errorf(dc.Invalid, "restore blocks", "", "the pieces do not make up to %d blocks of %d MiB in all",
		file.MaxFetch, maxPutBytes/dc.MiB)
	total, left := 0, 0
	for {
		piece, err := next()
		if err == io.EOF && left == 0 {
			return blocks, nil
		} else if err != nil {
			return nil, dc.Wrap(err, "restore blocks", "")
		}
		if head := piece.Block; head != nil {
			id, err := file.ParseBlockID(head.Id)
			total += int(head.Size)
			if err != nil || left > 0 || head.Size > dc.MaxBlockBytes || total > maxPutBytes ||
				len(blocks) == file.MaxFetch {
				return nil, malformed
			}
			blocks, left = append(blocks, receivedBlock{head, id, make([]byte, 0, head.Size)}), int(head.Size)
		}
		if len(piece.Data) == 0 || len(piece.Data) > left {
			return nil, malformed
		}
		last := &blocks[len(blocks)-1]
		last.data, left = append(last.data, piece.Data...), left-len(piece.Data)
	}
}

// store puts blocks on a node until one fails.
func (b *Blocks) store(ctx context.Context, n dc.NodeID, blocks []receivedBlock) (stored int, _ error) {
	for i, x := range blocks {
		if err := b.files.PutCopy(ctx, n, x.id, x.data, file.NewLayout(1, x.Uncompressed)); err != nil {
			return i, err
		}
	}
	return len(blocks), nil
}

func (b *Blocks) adopt(ctx context.Context, n dc.NodeID, blocks []receivedBlock) error {
	if len(blocks) == 0 {
		return nil
	}
	var ids [][]byte
	for _, x := range blocks {
		ids = append(ids, x.Id)
	}
	_, err := onDataLeaders(ctx, b.env,
		func(ctx context.Context, c restorepb.LeaderClient, h *dcpb.Header) (*restorepb.Empty, error) {
			return c.Adopt(ctx, &restorepb.AdoptRequest{Header: h, Node: uint64(n), Blocks: ids})
		})
	return err
}

// End implements restorepb.BlocksServer. It returns when this node's status shows the end.
func (b *Blocks) End(ctx context.Context, _ *restorepb.Empty) (*restorepb.Empty, error) {
	reply, err := onLeader(ctx, b.env, dc.MetaGroup,
		func(ctx context.Context, c restorepb.LeaderClient, h *dcpb.Header) (*restorepb.Empty, error) {
			return c.End(ctx, &restorepb.EndRequest{Header: h})
		})
	for err == nil && b.env.Map().UnfinishedRestore() != "" && retry.Sleep(ctx, pollEvery) {
	}
	return reply, err
}
