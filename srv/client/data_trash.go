package client

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

const trashPoll = 250 * time.Millisecond

// AwaitTrash is for a write that began at a time of the cluster's clock and has found the disks full. It asks all
// groups to empty their trashes. If any has something to delete, it waits a moment and returns true: try again.
func (d *Data) AwaitTrash(ctx context.Context, sinceMs int64) bool {
	if d.c.Clock()-sinceMs > file.TrashWait.Milliseconds() {
		return false
	}
	// Not cancelled with ctx, whose end must not be taken for an empty trash.
	ask, cancel := context.WithTimeout(context.WithoutCancel(ctx), spaceTimeout)
	defer cancel()
	ask = dc.WithPrincipal(ask, dc.System(d.c.Node()))
	var emptying atomic.Bool
	_ = d.eachKnown(func(g *dataGroup) error {
		id, err := g.find(ask)
		if err != nil {
			return err
		}
		return d.leaders.Query(ask, id, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
			out, err := dcpb.NewDataClient(cc).Space(ctx, &dcpb.DataSpaceRequest{Header: h, WantRoom: true})
			d.places.atLeast(int(out.GetGroups()))
			emptying.CompareAndSwap(false, out.GetEmptyingTrash())
			return err
		})
	})
	return emptying.Load() && retry.Sleep(ctx, retry.Around(trashPoll))
}

// Trashless tells whether the cluster has never had a trash. It asks only the group of dir, which may not know.
func (d *Data) Trashless(ctx context.Context, dir file.Ino) (bool, error) {
	out, err := d.groups[d.GroupOfInode(dir)].state(ctx, false)
	return out.GetClusterTrashless(), err
}

// Reclaimable asks the group of the last stop what deleting a page of a tree would free. It asks as the daemon.
func (d *Data) Reclaimable(ctx context.Context, stops []*dcpb.DataStop) (out *dcpb.DataReclaimableReply, err error) {
	ctx, last := dc.WithPrincipal(ctx, dc.System(d.c.Node())), file.Ino(stops[len(stops)-1].Ino)
	err = d.query(ctx, last, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.Reclaimable(ctx, &dcpb.DataTallyRequest{Header: h, Stops: stops})
		return err
	})
	return out, err
}
