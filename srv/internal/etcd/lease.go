package etcd

import (
	"context"
	"errors"
	"io"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"missingos/srv/dc"
)

// leaseServer is etcd's service Lease.
type leaseServer struct {
	etcdserverpb.UnimplementedLeaseServer
	*supervisor
}

func (l *leaseServer) LeaseGrant(
	ctx context.Context, r *etcdserverpb.LeaseGrantRequest,
) (*etcdserverpb.LeaseGrantResponse, error) {
	out, err := l.s.cfg.Keys.Grant(ctx, r.ID, r.TTL)
	switch {
	case errors.Is(err, dc.Exists):
		return nil, rpctypes.ErrGRPCLeaseExist
	case errors.Is(err, dc.TooLarge):
		return nil, rpctypes.ErrGRPCLeaseTTLTooLarge
	case err != nil:
		return nil, toStatus(err)
	}
	return &etcdserverpb.LeaseGrantResponse{Header: l.s.header(out.Revision), ID: out.Id, TTL: out.GrantedSeconds}, nil
}

func (l *leaseServer) LeaseRevoke(
	ctx context.Context, r *etcdserverpb.LeaseRevokeRequest,
) (*etcdserverpb.LeaseRevokeResponse, error) {
	out, err := l.s.cfg.Keys.Revoke(ctx, r.ID)
	if err != nil {
		return nil, toStatus(err)
	}
	return &etcdserverpb.LeaseRevokeResponse{Header: l.s.header(out.Revision)}, nil
}

func (l *leaseServer) LeaseTimeToLive(
	ctx context.Context, r *etcdserverpb.LeaseTimeToLiveRequest,
) (*etcdserverpb.LeaseTimeToLiveResponse, error) {
	out, err := l.s.cfg.Keys.TimeToLive(ctx, r.ID, r.Keys)
	if err != nil {
		return nil, toStatus(err)
	}
	return &etcdserverpb.LeaseTimeToLiveResponse{
		Header: l.s.header(out.Revision), ID: r.ID, TTL: out.LeftSeconds, GrantedTTL: out.GrantedSeconds,
		Keys: out.Keys,
	}, nil
}

func (l *leaseServer) LeaseLeases(
	ctx context.Context, _ *etcdserverpb.LeaseLeasesRequest,
) (*etcdserverpb.LeaseLeasesResponse, error) {
	out, err := l.s.cfg.Keys.Leases(ctx)
	if err != nil {
		return nil, toStatus(err)
	}
	res := &etcdserverpb.LeaseLeasesResponse{Header: l.s.header(out.Revision)}
	for _, id := range out.Ids {
		res.Leases = append(res.Leases, &etcdserverpb.LeaseStatus{ID: id})
	}
	return res, nil
}

// LeaseKeepAlive answers in order. Requests that arrive during one call to the leader share the next.
func (l *leaseServer) LeaseKeepAlive(stream etcdserverpb.Lease_LeaseKeepAliveServer) error {
	return l.run(stream.Context(), func(ctx context.Context) error {
		requests := receive(ctx, dc.MaxKeyRenewals-1, stream.Recv)
		for first := range requests.messages {
			ids := []int64{first.ID}
			for range len(requests.messages) {
				ids = append(ids, (<-requests.messages).ID)
			}
			out, err := l.s.cfg.Keys.Renew(ctx, ids...)
			if err != nil {
				return toStatus(err)
			}
			header := l.s.header(out.Revision)
			for i, ttl := range out.RenewedSeconds {
				res := &etcdserverpb.LeaseKeepAliveResponse{Header: header, ID: ids[i], TTL: ttl}
				if err := stream.Send(res); err != nil {
					return err
				}
			}
		}
		if errors.Is(requests.err, io.EOF) {
			return nil
		}
		return requests.err
	})
}
