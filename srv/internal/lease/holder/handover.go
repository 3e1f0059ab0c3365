package holder

import (
	"context"
	"io"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc/file"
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

// A leaseClaimer is a file.ClaimHolder for which the leases of some files stand for file.ClaimCache.
type leaseClaimer interface {
	// ClaimLeased calls claim for each of those, and waits for the calls.
	ClaimLeased(ctx context.Context, claim func(context.Context, file.Ino))
}

// claimLeased comes before the last connection is replaced. That ends its leases at once and without revocations, but
// the next one inherits its claims. So the claims that leases have stood for are asked for in the name of the last one.
// A new leader grants none, and waits for reclaim instead.
func (k *Files) claimLeased(ctx context.Context) {
	holder, ok := k.cfg.Mount.ClaimHolder().(leaseClaimer)
	if !ok || !k.awaited() {
		return
	}
	ctx, cancel := context.WithDeadline(ctx, k.broke.Add(leaseAwaited))
	defer cancel()
	holder.ClaimLeased(ctx, func(ctx context.Context, ino file.Ino) {
		if k.cfg.Apart(ino) {
			return
		}
		// This fails if the leases have expired meanwhile, or the file has left the group. Claims end then too.
		_ = k.cfg.Query(ctx, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
			h.Hold = &dcpb.Hold{Connection: k.last}
			_, err := dcpb.NewDataClient(cc).Claim(ctx,
				&dcpb.DataClaimRequest{Header: h, Ino: uint64(ino), Modes: uint32(file.ClaimCache), Reclaim: true})
			return err
		})
	})
}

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
