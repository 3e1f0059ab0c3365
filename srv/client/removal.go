package client

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

const removalPause = 100 * time.Millisecond

// RemoveNode takes a node out of the cluster for ever. It fails with dc.Busy if that would cost a majority or a last
// copy. If the checks need more time than ctx has, it fails with dc.Again, and the next call goes on with them.
func (m *Meta) RemoveNode(ctx context.Context, node string) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	deadline, _ := ctx.Deadline()
	for {
		err := m.removeNode(ctx, node, false)
		// An attempt that is cut off would leave the outcome unknown.
		if !errors.Is(err, dc.Again) || time.Until(deadline) < m.c.cfg.AttemptTimeout ||
			!retry.Sleep(ctx, removalPause) {
			return err
		}
	}
}

// ForceRemoveNode is [Meta.RemoveNode] without the checks.
func (m *Meta) ForceRemoveNode(ctx context.Context, node string) error {
	return m.removeNode(ctx, node, true)
}

func (m *Meta) removeNode(ctx context.Context, node string, force bool) error {
	return m.c.Mutate(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		req := &dcpb.MetaRemoveNodeRequest{Header: h, Node: node, Force: force}
		_, err := dcpb.NewMetaClient(cc).RemoveNode(ctx, req)
		return err
	})
}

// LastCopy has all data groups look for a block that would be lost with a node, if the copies on the unusable nodes,
// which must be in order, do not count. Call it until the reply is done or names a block.
func (d *Data) LastCopy(ctx context.Context, node dc.NodeID, unusable []dc.NodeID) (*dcpb.DataLastCopyReply, error) {
	if _, err := d.first().state(ctx, false); err != nil {
		return nil, err
	}
	var mu sync.Mutex
	sum := &dcpb.DataLastCopyReply{Done: true}
	err := d.each(0, d.places.count(), func(g *dataGroup) error {
		return g.query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) error {
			r, err := s.LastCopy(ctx, &dcpb.DataLastCopyRequest{
				Header: h, Node: uint64(node), Unusable: dc.ConvertIDs[uint64](unusable),
			})
			if err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			sum.Done, sum.Checked, sum.Block = sum.Done && r.Done, sum.Checked+r.Checked, cmp.Or(sum.Block, r.Block)
			return nil
		})
	})
	return sum, err
}
