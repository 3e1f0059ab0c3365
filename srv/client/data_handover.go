package client

import (
	"context"
	"io"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

const (
	// leaseAwaited is how long after the end of a connection a leader may be waiting to hear from this node.
	leaseAwaited = 2 * time.Second
	// leaseFarewell bounds the attempt to tell the leader that this node stops.
	leaseFarewell = 300 * time.Millisecond
)

// HandOver tells the leader of a data group which sessions may have leases that this node granted in a term.
func (d *Data) HandOver(ctx context.Context, g dc.GroupID, term dc.Term, sessions []uint64) error {
	return d.c.Query(ctx, g, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewDataClient(cc).HandOver(ctx,
			&dcpb.DataHandOverRequest{Header: h, Term: uint64(term), Sessions: sessions})
		return err
	})
}

// noteBreak is called when a connection has ended, perhaps because the leader has changed.
func (k *leaseKeeper) noteBreak() {
	k.broke = time.Time{}
	if k.d.cfg.Clock()-time.Duration(k.group.cache.used.Load()) < leaseIdle+leaseAwaited {
		k.broke = time.Now()
	}
	if k.group == k.d.first() && k.ctx.Err() == nil {
		k.d.locks.wake()
	}
}

// awaited tells whether changes on other nodes may be waiting for the leases of the last connection.
func (k *leaseKeeper) awaited() bool { return time.Since(k.broke) < leaseAwaited }

// wake has the session look for a new leader now, which grants no lock until all sessions have.
func (k *fileLocks) wake() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.session != nil {
		nudge(k.session.wake)
	}
}

// reclaim gets back the claims of the last connection, and tells the leader that it need not wait for this node.
func (c *leaseConnection) reclaim(ctx context.Context) {
	if holder := c.d.holder.Load(); holder == nil || (*holder).Reclaim(ctx) == nil {
		_ = c.send(&dcpb.DataLeasesRequest{Reclaimed: true}) // otherwise it waits until the leases expire
	}
}

// farewell gives back the leases and claims of a node that stops, so that nobody waits until they expire.
func (k *leaseKeeper) farewell() {
	if !k.awaited() {
		return
	}
	k.broke = time.Time{}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(k.ctx), leaseFarewell)
	defer cancel()
	_ = k.group.query(ctx, func(ctx context.Context, c dcpb.DataClient, h *dcpb.Header) error {
		stream, err := c.Leases(ctx)
		if err != nil {
			return err
		}
		_ = stream.Send(&dcpb.DataLeasesRequest{Header: h, Session: k.d.session, Replaces: k.last, End: true})
		if _, err = stream.Recv(); err == io.EOF {
			return nil
		}
		return err
	})
}
