package client

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// CanReplicate tells whether the cluster has nodes for more than one copy of a block.
func (d *Data) CanReplicate() bool { return len(d.nodes()) > 1 }

// SingleCopies returns those of some blocks of ino that are on one node only. If they should be on more, the leader
// copies them before other blocks. It takes up to dc.MaxScanPage.
func (d *Data) SingleCopies(ctx context.Context, ino file.Ino, ids []file.BlockID) (single []file.BlockID, _ error) {
	var out *dcpb.DataLocateReply
	err := d.query(ctx, ino, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.Locate(ctx, &dcpb.DataLocateRequest{Header: h, Blocks: blockBytes(ids), Ino: uint64(ino)})
		return err
	})
	if err != nil {
		return nil, err
	}
	if len(out.Places) != len(ids) {
		return nil, dc.Errorf(dc.Internal, "locate", "", "%d answers for %d blocks", len(out.Places), len(ids))
	}
	for i, p := range out.Places {
		if len(p.Nodes) == 1 && p.Nodes[0] != uint64(file.InBackup) {
			single = append(single, ids[i])
		}
	}
	return single, nil
}
