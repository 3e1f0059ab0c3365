package cut

import (
	"context"

	"missingos/srv/cut/cutpb"
	"missingos/srv/rpc"
)

// Writers lists the members that may be asked to write packs. It fails while a member is older than 0.14.
func (c *Cut) Writers(ctx context.Context) ([]*cutpb.Writer, error) {
	reply, err := c.client.Writers(ctx, &cutpb.CutRequest{Cut: c.id})
	return reply.GetWriters(), rpc.FromStatus(err)
}

// WritePacks has a member store blocks of the cut in a destination. ctx must have a deadline, and ends the work there.
func (c *Cut) WritePacks(
	ctx context.Context, w *cutpb.Writer, dest *cutpb.Destination, share *cutpb.Share,
) (*cutpb.StoredShare, error) {
	req := &cutpb.WritePacksRequest{Cut: c.id, Node: w.Node, Destination: dest, Share: share}
	stored, err := c.client.WritePacks(ctx, req)
	return stored, rpc.FromStatus(err)
}
