package client

import (
	"context"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// Permit asks the leader of an inode's group whether the caller may use it so. It returns a path of the inode below
// /dc, which is empty if the inode has none any more.
func (d *Data) Permit(ctx context.Context, a file.Access) (path string, err error) {
	var out *dcpb.DataPermitReply
	err = d.query(ctx, a.Ino, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.Permit(ctx, permitRequest(h, a))
		return err
	})
	return string(out.GetPath()), err
}

func permitRequest(h *dcpb.Header, a file.Access) *dcpb.DataPermitRequest {
	return &dcpb.DataPermitRequest{
		Header: h, Ino: uint64(a.Ino), Below: []byte(a.Name), Access: uint32(a.Want), Subtree: a.Subtree,
		Block: a.Block, FileOff: a.Off, BlockOff: a.BlockOff, BlockLen: a.BlockLen, Snapshot: uint64(a.Snapshot),
	}
}

// Ancestors returns the encoded inodes of a directory and of some above it. It asks as the daemon.
func (d *Data) Ancestors(ctx context.Context, dir file.Ino) ([][]byte, error) {
	return d.above(ctx, dir, dcpb.DataClient.Ancestors)
}

// Lineage is Ancestors for the paths of changes.
func (d *Data) Lineage(ctx context.Context, dir file.Ino) ([][]byte, error) {
	return d.above(ctx, dir, dcpb.DataClient.Lineage)
}

type ancestorsCall func(
	dcpb.DataClient, context.Context, *dcpb.DataStatRequest, ...grpc.CallOption,
) (*dcpb.DataAncestorsReply, error)

func (d *Data) above(ctx context.Context, dir file.Ino, call ancestorsCall) ([][]byte, error) {
	var out *dcpb.DataAncestorsReply
	ctx = dc.WithPrincipal(ctx, dc.System(d.c.Node()))
	err := d.query(ctx, dir, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = call(s, ctx, &dcpb.DataStatRequest{Header: h, Ino: uint64(dir)})
		return err
	})
	return out.GetInodes(), err
}

// refused tells that a store has refused this worker's user, as every other store would.
func (d *Data) refused(err error) bool {
	return d.cfg.Worker && err != nil && (dc.KindOf(err) == dc.Denied || dc.KindOf(err) == dc.Stale)
}
