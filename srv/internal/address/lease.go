package address

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	pb "missingos/srv/internal/address/addresspb"
	"missingos/srv/rpc"
	"missingos/storage/command"
)

// A lease is what the leader knows of one epoch of an address.
type lease struct {
	until     time.Time // the holder may have the address until then
	longUntil time.Time // or until then, while the record has a long lease
	run       uint64    // the daemon that has been granted the address, or asked for it, last
	heard     time.Time
	report    *pb.Report // nil until the holder has made one

	revoking bool      // no further lease is granted in this epoch
	released bool      // the holder has dropped the address
	target   dc.NodeID // the next holder, if it has been chosen
	// unfitSince is since when the holder lacks an endpoint or the service's task.
	unfitSince time.Time
}

// follow takes a new record of the address.
func (p *placement) follow(a *command.MetaAddress, now time.Time) {
	if a.Epoch != p.record.GetEpoch() {
		p.lease = lease{}
		if a.Holder != 0 {
			p.until = now.Add(leaseLength)
		}
	}
	if a.LongLease != 0 && a.LongLease != p.record.GetLongLease() {
		p.longUntil = now.Add(longLeaseLength)
	}
	p.record = a
}

// leaseEnd is from when on no machine has the address.
func (p *placement) leaseEnd() time.Time {
	switch {
	case p.released:
		return time.Time{}
	case p.record.LongLease != 0 && p.longUntil.After(p.until):
		return p.longUntil
	}
	return p.until
}

// Renew implements pb.LeaderServer.
func (l *Leader) Renew(ctx context.Context, req *pb.RenewRequest) (*pb.RenewReply, error) {
	who, err := rpc.Authorize(req.Header, dc.VerbAdmin, "")
	if err != nil {
		return nil, err
	}
	t, err := l.confirmed(ctx)
	if err != nil {
		return nil, err
	}
	if req.Restarting {
		if err := t.lengthen(ctx, who.Node); err != nil {
			return nil, err
		}
	}
	reports := map[string]*pb.Report{}
	for _, r := range req.Reports {
		reports[r.Ip] = r
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	reply, now := &pb.RenewReply{}, time.Now()
	for ip, p := range t.placements {
		if p.holder() != who.Node {
			continue
		}
		if p.hear(req.Run, reports[ip], now) {
			t.wakeLocked(p)
		}
		if p.revoking {
			reply.Revoked = append(reply.Revoked, p.record)
		} else {
			p.until = now.Add(leaseLength)
			reply.Granted = append(reply.Granted, p.record)
		}
	}
	return reply, nil
}

// hear takes a call of the holder, and tells whether it has news. r may be nil.
func (p *placement) hear(run uint64, r *pb.Report, now time.Time) (news bool) {
	if r.GetEpoch() != p.record.Epoch {
		r = nil
	}
	// A release that an earlier daemon has sent can arrive after its successor has got a lease.
	if r.GetReleased() && p.run != 0 && p.run != run {
		return false
	}
	p.run, p.heard = run, now
	if r.GetReleased() && !p.released {
		p.revoking, p.released, news = true, true, true
	}
	news = news || !proto.Equal(r, p.report)
	p.report = r
	return news
}

// lengthen records that a node's leases are to outlast its restart.
func (t *term) lengthen(ctx context.Context, node dc.NodeID) error {
	var all errgroup.Group
	for _, a := range t.recordsOf(node) {
		all.Go(func() error {
			return t.propose(ctx, t.replica.NewID(), &command.MetaChangeAddress{
				Ip: a.Ip, Change: &command.MetaChangeAddress_LengthenEpoch{LengthenEpoch: a.Epoch},
			})
		})
	}
	return all.Wait()
}

// recordsOf lists the addresses for which a node can get a lease.
func (t *term) recordsOf(node dc.NodeID) (records []*command.MetaAddress) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.placements {
		if p.holder() == node && !p.revoking {
			records = append(records, p.record)
		}
	}
	return records
}
