package service

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// A source is the nodes that hold one group of a cut.
type source struct {
	group    *cutpb.Group
	released atomic.Bool

	mu    sync.Mutex
	nodes []dc.NodeID // in the order in which they are asked
}

// prefer moves a node to the front, if it is there.
func (s *source) prefer(n dc.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(s.nodes, n); i > 0 {
		s.nodes[0], s.nodes[i] = n, s.nodes[0]
	}
}

func (s *source) order() []dc.NodeID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.nodes)
}

func (c *Coordinator) find(id uint64) (*openCut, error) {
	c.mu.Lock()
	cut := c.cuts[id]
	c.mu.Unlock()
	if cut == nil {
		return nil, dc.Errorf(dc.Stale, "backup", "", "the cut has ended, because the daemon has restarted or "+
			"dcctl was stopped for %v; run the backup again", leaseTime)
	}
	return cut, nil
}

func (c *Coordinator) source(req *cutpb.PageRequest) (*source, error) {
	cut, err := c.find(req.Cut)
	if err != nil {
		return nil, err
	}
	g := dc.GroupID(req.Group)
	if s := cut.sources[g]; s != nil && !s.released.Load() {
		return s, nil
	}
	return nil, dc.Errorf(dc.Invalid, "backup", g.String(), "the cut has no such group, or has released it")
}

// A pageCall asks one node for a page.
type pageCall func(ctx context.Context, node cutpb.MemberClient, req *cutpb.PageRequest) error

// readPage asks the holders of a group in turn, and waits for those that do not answer.
func (c *Coordinator) readPage(ctx context.Context, s *source, req *cutpb.PageRequest, call pageCall) error {
	ask := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		page := &cutpb.PageRequest{Header: h, Cut: req.Cut, Group: req.Group, Index: s.group.Index, After: req.After}
		return call(ctx, cutpb.NewMemberClient(cc), page)
	}
	return persist(ctx, func() (final bool, err error) {
		final = true
		var causes []string
		for _, n := range s.order() {
			attempt, cancel := context.WithTimeout(ctx, slowCallTimeout)
			err := c.env.Client.OnNode(attempt, n, ask)
			cancel()
			if err == nil {
				s.prefer(n)
				return true, nil
			}
			final = final && dc.KindOf(err) != dc.Unavailable
			causes = append(causes, fmt.Sprintf("%s: %v", c.nodeName(n), err))
		}
		return final, dc.Errorf(dc.Unavailable, "backup", "", "no replica of group %s has the cut any more; "+
			"run the backup again (%s)", s.group.Name, strings.Join(causes, "; "))
	})
}

func (c *Coordinator) nodeName(n dc.NodeID) string {
	if m, ok := c.env.Directory.Member(n); ok {
		return m.Name
	}
	return n.String()
}

// Rows implements cutpb.BackupServer.
func (c *Coordinator) Rows(ctx context.Context, req *cutpb.PageRequest) (reply *cutpb.RowsReply, err error) {
	s, err := c.source(req)
	if err != nil {
		return nil, err
	}
	err = c.readPage(ctx, s, req, func(ctx context.Context, node cutpb.MemberClient, req *cutpb.PageRequest) error {
		stream, err := node.Rows(ctx, req)
		if err != nil {
			return err
		}
		if reply, err = stream.Recv(); err != nil {
			return err
		}
		if _, err := stream.Recv(); !errors.Is(err, io.EOF) { // so that the call does not count as cancelled
			return err
		}
		return nil
	})
	return reply, err
}

// Blocks implements cutpb.BackupServer.
func (c *Coordinator) Blocks(ctx context.Context, req *cutpb.PageRequest) (reply *cutpb.BlocksReply, err error) {
	s, err := c.source(req)
	if err != nil {
		return nil, err
	}
	if s.group.Kind != dc.KindData {
		return nil, dc.Errorf(dc.Invalid, "backup", s.group.Name, "only data groups have blocks")
	}
	err = c.readPage(ctx, s, req, func(ctx context.Context, node cutpb.MemberClient, req *cutpb.PageRequest) error {
		page, err := node.Blocks(ctx, req)
		reply = page
		return err
	})
	return reply, err
}

// ReadBlock implements cutpb.BackupServer. If the nodes that had the block at the cut fail, it asks all who has it. The
// data groups cannot say, since they forget a block when its file is deleted.
func (c *Coordinator) ReadBlock(ctx context.Context, req *cutpb.ReadBlockRequest) (*cutpb.ReadBlockReply, error) {
	id, err := file.ParseBlockID(req.Block.GetId())
	if size := req.Block.GetSize(); err != nil || size == 0 || size > dc.MaxBlockBytes {
		return nil, dc.Errorf(dc.Invalid, "backup", "", "a block needs an id and 1 to %d bytes", dc.MaxBlockBytes)
	}
	select {
	case c.reading <- struct{}{}:
		defer func() { <-c.reading }()
	case <-ctx.Done():
		return nil, dc.Wrap(ctx.Err(), "backup", "")
	}
	nodes := dc.ConvertIDs[dc.NodeID](req.Block.Nodes)
	if req.Block.Optional && c.outOfReach(ctx, req, nodes) { // without a timeout for each of that node's blocks
		return &cutpb.ReadBlockReply{}, nil
	}
	content := make([]byte, req.Block.Size)
	err = persist(ctx, func() (final bool, err error) {
		if err = c.readCopy(ctx, id, nodes, content); err == nil {
			return true, nil
		}
		others, complete := c.findRecords(ctx, req, nodes)
		if len(others) > 0 {
			nodes = append(nodes, others...)
			err = c.readCopy(ctx, id, nodes, content)
		}
		if up := c.onlyUp(nodes); req.Block.Optional && complete && dc.KindOf(err) == dc.Unavailable && len(up) > 0 {
			// These copies may be damaged, and the good ones on nodes that are down.
			err = c.readCopy(ctx, id, up, content)
		}
		return complete && dc.KindOf(err) != dc.Unavailable, err
	})
	lost := dc.KindOf(err) == dc.NotFound || dc.KindOf(err) == dc.Corrupt
	if err != nil && req.Block.Optional && (lost || c.outOfReach(ctx, req, nodes)) {
		return &cutpb.ReadBlockReply{}, nil
	} else if err != nil {
		return nil, dc.Errorf(dc.KindOf(err), "backup", "", "cannot read block %s (%w); bring back the nodes that "+
			"are down, or remove the files in which `dcctl data check --read` finds lost blocks, and run the backup "+
			"again a minute later", id, err)
	}
	return &cutpb.ReadBlockReply{Data: content}, nil
}

// outOfReach tells that too many of the nodes which had a block at the cut are down, and that no others make up for it.
func (c *Coordinator) outOfReach(ctx context.Context, req *cutpb.ReadBlockRequest, entries []dc.NodeID) bool {
	up := c.onlyUp(entries)
	if file.Spare(up) >= 0 {
		return false
	}
	others, complete := c.findRecords(ctx, req, up)
	return complete && file.Spare(append(up, others...)) < 0
}

func (c *Coordinator) onlyUp(entries []dc.NodeID) []dc.NodeID {
	up := c.upMembers()
	return slices.DeleteFunc(slices.Clone(entries), func(e dc.NodeID) bool {
		node := file.HolderOf(e).Node
		return !slices.ContainsFunc(up, func(m tree.Member) bool { return m.ID == node })
	})
}

func (c *Coordinator) readCopy(ctx context.Context, id file.BlockID, nodes []dc.NodeID, dst []byte) error {
	ctx, cancel := context.WithTimeout(ctx, slowCallTimeout)
	defer cancel()
	n, err := c.blocks.ReadCopy(ctx, id, nodes, dst)
	if err == nil && n != len(dst) {
		return dc.Errorf(dc.Corrupt, "", "", "it has %d bytes instead of %d", n, len(dst))
	}
	return err
}

// findRecords lists the entries of a block's copies and pieces, other than the known ones, and tells whether all nodes
// have answered.
func (c *Coordinator) findRecords(
	ctx context.Context, req *cutpb.ReadBlockRequest, known []dc.NodeID,
) (others []dc.NodeID, complete bool) {
	call := tree.Call{Method: cutpb.Member_Has_FullMethodName, Request: req, Nodes: c.upMembers()}
	missing := tree.Each(ctx, c.env.Fanout, call, func(n tree.Member, reply *cutpb.HasReply) {
		if reply.Has {
			others = append(others, n.ID)
		}
		for _, piece := range reply.Pieces {
			h := file.HolderOf(dc.NodeID(piece))
			h.Node = n.ID
			others = append(others, h.Entry())
		}
	})
	return slices.DeleteFunc(others, func(e dc.NodeID) bool { return slices.Contains(known, e) }), len(missing) == 0
}
