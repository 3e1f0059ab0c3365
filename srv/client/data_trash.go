package client

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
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
	return emptying.Load() && sleep(ctx, trashPoll) == nil
}
