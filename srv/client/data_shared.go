package client

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// A split can leave a file and its clone in two groups, each with its own list of their blocks' copies
// (docs/design/files.md#splitting-slots).

// otherListsTimeout bounds how long a read that has failed waits for the other groups.
const otherListsTimeout = 2 * time.Second

// LocateByGroup gives for each block the nodes that each group names which refers to it. It needs every group.
func (d *Data) LocateByGroup(ctx context.Context, ids []file.BlockID) ([][][]dc.NodeID, error) {
	locate := func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (*dcpb.DataLocateReply, error) {
		return s.Locate(ctx, &dcpb.DataLocateRequest{Header: h, Blocks: blockBytes(ids)})
	}
	answers, err := askEveryGroup(ctx, d, locate)
	if err != nil {
		return nil, err
	}
	lists := make([][][]dc.NodeID, len(ids))
	for _, out := range answers {
		if len(out.Places) != len(ids) {
			return nil, dc.Errorf(dc.Internal, "locate", "", "%d answers for %d blocks", len(out.Places), len(ids))
		}
		for i, p := range out.Places {
			if len(p.Nodes) > 0 {
				lists[i] = append(lists[i], dc.ConvertIDs[dc.NodeID](p.Nodes))
			}
		}
	}
	return lists, nil
}

// otherLists gives what other groups name for a block that could not be read from some nodes.
func (d *Data) otherLists(ctx context.Context, id file.BlockID, tried []dc.NodeID) [][]dc.NodeID {
	if d.places.count() == 1 || d.cfg.Worker { // a worker may read only the copies of its file's group
		return nil
	}
	ctx, cancel := context.WithTimeout(dc.WithPrincipal(ctx, dc.System(d.c.Node())), otherListsTimeout)
	defer cancel()
	lists, err := d.LocateByGroup(ctx, []file.BlockID{id})
	if err != nil {
		return nil // the error of the read says more
	}
	return slices.DeleteFunc(lists[0], func(nodes []dc.NodeID) bool { return slices.Equal(nodes, tried) })
}
