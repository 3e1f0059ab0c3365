package metatest

import (
	"context"
	"sync/atomic"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// Trash takes the reports of homes.
type Trash struct {
	dcpb.UnimplementedDroppedServer
	Down atomic.Bool // no report arrives
	Last atomic.Pointer[command.MetaEnterTrash]
}

// Enter implements dcpb.DroppedServer.
func (t *Trash) Enter(_ context.Context, r *dcpb.DroppedEnterRequest) (*dcpb.DroppedReply, error) {
	if t.Down.Load() {
		return nil, dc.Errorf(dc.Unavailable, "", "", "meta is down")
	}
	t.Last.Store(r.Report)
	return &dcpb.DroppedReply{}, nil
}
