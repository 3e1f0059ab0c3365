package data

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
)

// A readPermitter is [Leaders] that keep permissions under leases. client.Data is one.
type readPermitter interface {
	PermitRead(ctx context.Context, a file.Access, rules *policy.Rules) error
}

func (s *Service) checkBlockRead(ctx context.Context, c *guard.Call, q *dcpb.BlockReadRequest) error {
	if q.Ino == 0 || len(q.Block) == 0 {
		return dc.Errorf(dc.Denied, "block.read", "", "a worker must name the block and the file that has it")
	}
	if len(q.Pieces) > maxReadEntries {
		return dc.Errorf(dc.Invalid, "block.read", "", "%d pieces exceed the limit of %d", len(q.Pieces), maxReadEntries)
	}
	// This node will ask those nodes, and decode from their answers.
	q.Pieces = slices.DeleteFunc(q.Pieces, func(e uint64) bool {
		return s.checkHolder(uint64(file.HolderOf(dc.NodeID(e)).Node)) != nil
	})
	a := file.Access{
		Ino: file.Ino(q.Ino), Want: reading, Block: q.Block, Off: q.FileOff, Snapshot: file.SnapshotID(q.Snapshot),
	}
	if s.cfg.Formats.Check(dc.Format013) == nil { // a worker of 0.12 reads whole chunks of blocks
		a.BlockOff, a.BlockLen = q.Off, q.Len
	}
	leaders, ok := s.cfg.Access.Leaders.(readPermitter)
	if !ok {
		return s.askLeader(ctx, c, a)
	}
	who := c.Who
	who.Node = 0
	return leaders.PermitRead(dc.WithPrincipal(ctx, who), a, s.cfg.Access.Auth.Rules())
}

func (s *Service) checkBlockPut(_ context.Context, c *guard.Call, q *dcpb.BlockPutRequest) error {
	if err := s.checkOwnBlock(c, q.Block); err != nil || q.Next == 0 {
		return err
	}
	return s.checkHolder(q.Next)
}

// checkBlockDelete is for the blocks of a write that has failed. The store deletes none that a file refers to.
func (s *Service) checkBlockDelete(_ context.Context, c *guard.Call, q *dcpb.BlockDeleteRequest) error {
	for _, raw := range q.Blocks {
		if err := s.checkOwnBlock(c, raw); err != nil {
			return err
		}
	}
	return nil
}

func (s *Service) checkCommit(ctx context.Context, c *guard.Call, q *dcpb.DataCommitRequest) error {
	if c.Worker {
		if err := s.checkPieces(c, q); err != nil {
			return err
		}
	}
	return s.allow(ctx, c, useOf(q.Ino, writing))
}

// checkPieces keeps a commit to the blocks that the worker has just written. The state machine takes its proposer's
// word for that, and does not look at the pieces of a commit that has inline data.
func (s *Service) checkPieces(c *guard.Call, q *dcpb.DataCommitRequest) error {
	sizes := make(map[string]int64, len(q.Blocks))
	for _, l := range q.Blocks {
		if err := s.checkLocation(c, l); err != nil {
			return err
		}
		sizes[string(l.Block)] = int64(l.Size)
	}
	if q.HasInline && (len(q.Pieces) > 0 || q.InlineOff > file.MaxFileBytes) {
		return dc.Errorf(dc.Denied, "write", "", "inline data must come without pieces, and lie within a file's limit")
	}
	for i, p := range q.Pieces {
		size, ok := sizes[string(p.Block)]
		if len(p.Inline) > 0 {
			if err := s.checkOwnBlock(c, p.Block); err != nil {
				return err
			}
			continue
		}
		if len(p.Block) > 0 && (!ok || p.BlockOff < 0 || p.Len < 0 || p.BlockOff > size-p.Len) {
			return dc.Errorf(dc.Denied, "write", "", "piece %d does not lie in a block of the commit", i)
		}
	}
	return nil
}

func (s *Service) checkAppend(ctx context.Context, c *guard.Call, q *dcpb.DataAppendRequest) error {
	if c.Worker && q.Block != nil {
		if err := s.checkLocation(c, q.Block); err != nil {
			return err
		}
	}
	return s.allow(ctx, c, useOf(q.Ino, writing))
}

func (s *Service) checkLocation(c *guard.Call, l *dcpb.DataLocation) error {
	if err := s.checkOwnBlock(c, l.Block); err != nil {
		return err
	}
	distinct := len(slices.Compact(slices.Sorted(slices.Values(l.Nodes))))
	placed := distinct == len(l.Nodes) && distinct > 0 && distinct <= file.MaxReplicas
	if !placed || l.Size == 0 || l.Size > dc.MaxBlockBytes {
		return dc.Errorf(dc.Invalid, "write", "", "a block of %d bytes on the nodes %v", l.Size, l.Nodes)
	}
	for _, n := range l.Nodes {
		if err := s.checkHolder(n); err != nil {
			return err
		}
	}
	return nil
}

// checkOwnBlock refuses all blocks but those that the caller's node has named in the last minutes. An older one may
// belong to a user who has left the node long ago.
func (s *Service) checkOwnBlock(c *guard.Call, raw []byte) error {
	id, err := file.ParseBlockID(raw)
	switch {
	case err != nil || dc.NodeID(id.Node) != c.Who.Node:
		return dc.Errorf(dc.Denied, "write", "", "worker %s may only name blocks that it has written", c.Who.Node)
	case !id.Recent(s.cfg.Access.Now()):
		// A writer that was paused then stores its data again, and does not repeat an append.
		return dc.Errorf(dc.Unavailable, "write", id.String(),
			"the block is older than %s, or the clock of worker %s is wrong", file.SettledAge, c.Who.Node)
	}
	return nil
}

func (s *Service) checkHolder(n uint64) error {
	switch worker, known := s.cfg.Access.Worker(dc.NodeID(n)); {
	case worker:
		return dc.Errorf(dc.Denied, "write", "", "node %s is a worker, and holds no blocks", dc.NodeID(n))
	case !known:
		return dc.Errorf(dc.Unavailable, "write", "", "this node has not heard of node %s yet", dc.NodeID(n))
	}
	return nil
}
