package service

import (
	"context"
	"io"
	"slices"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

const (
	// maxPackWriters is how many processes write packs on a node at a time, for all backups. More wait.
	maxPackWriters = 4
	// blocksAhead is how many blocks are read for one of them before it takes them.
	blocksAhead = 6
)

// Writers implements cutpb.BackupServer.
func (c *Coordinator) Writers(context.Context, *cutpb.CutRequest) (*cutpb.WritersReply, error) {
	if err := c.env.Gates().Check(dc.Format014); err != nil {
		return nil, err
	}
	reply := new(cutpb.WritersReply)
	for _, n := range c.upMembers() {
		reply.Writers = append(reply.Writers, &cutpb.Writer{Node: uint64(n.ID), Name: n.Name})
	}
	return reply, nil
}

// WritePacks implements cutpb.BackupServer. It passes the request on, but never to a worker, since it has credentials.
func (c *Coordinator) WritePacks(
	ctx context.Context, req *cutpb.WritePacksRequest,
) (stored *cutpb.StoredShare, err error) {
	if _, err := c.find(req.Cut); err != nil {
		return nil, err
	}
	node := dc.NodeID(req.Node)
	if !slices.ContainsFunc(c.upMembers(), func(n tree.Member) bool { return n.ID == node }) {
		return nil, dc.Errorf(dc.Unavailable, "", "", "the node is down, or is no full member")
	}
	err = c.env.Client.OnNode(ctx, node, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		req.Header = h
		stored, err = cutpb.NewMemberClient(cc).WritePacks(ctx, req)
		return err
	})
	return stored, err
}

// WritePacks implements cutpb.MemberServer. A process of its own writes the packs, and is killed when the call ends.
// One that is stuck in the kernel does not hold up the answer, but counts against maxPackWriters until it is gone.
func (m *Member) WritePacks(ctx context.Context, req *cutpb.WritePacksRequest) (*cutpb.StoredShare, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	} else if m.cfg.RunWriter == nil {
		return nil, dc.Errorf(dc.Unsupported, "", "", "this node writes no packs")
	}
	select {
	case m.writing <- struct{}{}:
	case <-ctx.Done():
		return nil, dc.Wrap(ctx.Err(), "backup", "")
	}
	caller := rpc.Principal(req.Header)
	caller.Node = 0 // blocks of other nodes are read for the caller, but from this node, which the client fills in
	ctx = dc.WithPrincipal(ctx, caller)
	stored := new(cutpb.StoredShare)
	_, err := chans.Await(ctx, 0, func() error {
		defer func() { <-m.writing }()
		out, err := m.cfg.RunWriter(ctx, func(ctx context.Context, in io.Writer) error { return m.feed(ctx, in, req) })
		if err != nil {
			return err
		}
		return proto.Unmarshal(out, stored)
	})
	if err != nil {
		return nil, err
	}
	return stored, nil
}

// feed writes the input of a pack writer: the request, and a ReadBlockReply for each block, all with their lengths.
func (m *Member) feed(ctx context.Context, in io.Writer, req *cutpb.WritePacksRequest) error {
	if _, err := protodelim.MarshalTo(in, req); err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(blocksAhead)
	last := make(chan struct{}) // closed when the latest block has been written
	close(last)
	for _, f := range req.Share.GetFrames() {
		for _, b := range f.Blocks {
			previous, written := last, make(chan struct{})
			last = written
			g.Go(func() error {
				if err := ctx.Err(); err != nil {
					return err
				}
				content, err := m.cfg.ReadBlock(ctx, &cutpb.ReadBlockRequest{Block: spareOrigin(b, req.Node)})
				if err != nil {
					return err
				}
				select {
				case <-previous:
				case <-ctx.Done():
					return ctx.Err()
				}
				if _, err = protodelim.MarshalTo(in, content); err == nil {
					close(written)
				}
				return err
			})
		}
	}
	return g.Wait()
}

// spareOrigin leaves out the node that wrote a block, if two others have it. Blocks are stored in the order of their
// ids, so that node would get a third of all writers' reads. ReadBlock still finds its copy if the others fail.
func spareOrigin(b *cutpb.Block, self uint64) *cutpb.Block {
	id, err := file.ParseBlockID(b.Id)
	if err != nil || len(b.Nodes) < 3 || slices.Contains(b.Nodes, self) ||
		file.Coded(dc.ConvertIDs[dc.NodeID](b.Nodes)) {
		return b
	}
	b = proto.CloneOf(b)
	b.Nodes = slices.DeleteFunc(b.Nodes, func(n uint64) bool { return n == uint64(id.Node) })
	return b
}
