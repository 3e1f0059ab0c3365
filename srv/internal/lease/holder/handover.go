package holder

import (
	"context"
	"io"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dcpb"
)

const (
	// leaseAwaited is how long after the end of a connection a leader may be waiting to hear from this node.
	leaseAwaited = 2 * time.Second
	// leaseFarewell bounds the attempt to tell the leader that this node stops.
	leaseFarewell = 300 * time.Millisecond
)

// noteBreak is called when a connection has ended, perhaps because the leader has changed.
func (k *Files) noteBreak() {
	k.broke = time.Time{}
	if k.cfg.Clock()-time.Duration(k.Cache.used.Load()) < leaseIdle+leaseAwaited {
		k.broke = time.Now()
	}
}

// awaited tells whether changes on other nodes may be waiting for the leases of the last connection.
func (k *Files) awaited() bool { return time.Since(k.broke) < leaseAwaited }

// reclaim gets back the claims of the last connection, and tells the leader that it need not wait for this node.
func (c *leaseConnection) reclaim(ctx context.Context) {
	if holder := c.group.cfg.Mount.ClaimHolder(); holder == nil || holder.Reclaim(ctx) == nil {
		_ = c.send(&dcpb.DataLeasesRequest{Reclaimed: true}) // otherwise it waits until the leases expire
	}
}

// farewell gives back the leases and claims of a node that stops, so that nobody waits until they expire.
func (k *Files) farewell() {
	if !k.awaited() {
		return
	}
	k.broke = time.Time{}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(k.ctx), leaseFarewell)
	defer cancel()
	_ = k.cfg.Query(ctx, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		stream, err := dcpb.NewDataClient(cc).Leases(ctx)
		if err != nil {
			return err
		}
		_ = stream.Send(&dcpb.DataLeasesRequest{Header: h, Session: k.cfg.Session, Replaces: k.last, End: true})
		if _, err = stream.Recv(); err == io.EOF {
			return nil
		}
		return err
	})
}
