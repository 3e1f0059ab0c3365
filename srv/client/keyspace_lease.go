package client

import (
	"context"

	"google.golang.org/grpc"

	"missingos/srv/dcpb"
)

type leaseMethod func(
	dcpb.LockClient, context.Context, *dcpb.LockLeaseRequest, ...grpc.CallOption,
) (*dcpb.LockLeaseReply, error)

func (k *KeySpace) leaseCall(
	ctx context.Context, mutate bool, method leaseMethod, r *dcpb.LockLeaseRequest,
) (*dcpb.LockLeaseReply, error) {
	call := func(ctx context.Context, c dcpb.LockClient, h *dcpb.Header) (*dcpb.LockLeaseReply, error) {
		return method(c, ctx, &dcpb.LockLeaseRequest{
			Header: h, Dir: k.dir, Id: r.Id, TtlSeconds: r.TtlSeconds, Keys: r.Keys, Ids: r.Ids,
		})
	}
	reply, err := lockCall(ctx, k.lock, mutate, call)
	if err != nil {
		return nil, keyCallFailure(err)
	}
	return reply, nil
}

// Grant makes a lease, which only the caller and root can use. The id 0 has one chosen; one in use is dc.Exists.
func (k *KeySpace) Grant(ctx context.Context, id, ttlSeconds int64) (*dcpb.LockLeaseReply, error) {
	return k.leaseCall(ctx, true, dcpb.LockClient.LeaseGrant, &dcpb.LockLeaseRequest{Id: id, TtlSeconds: ttlSeconds})
}

// Revoke ends a lease and deletes its keys in one revision.
func (k *KeySpace) Revoke(ctx context.Context, id int64) (*dcpb.LockLeaseReply, error) {
	return k.leaseCall(ctx, true, dcpb.LockClient.LeaseRevoke, &dcpb.LockLeaseRequest{Id: id})
}

// Renew renews up to dc.MaxKeyRenewals leases. Each lasts for its RenewedSeconds from the start of the call.
func (k *KeySpace) Renew(ctx context.Context, ids ...int64) (*dcpb.LockLeaseReply, error) {
	return k.leaseCall(ctx, false, dcpb.LockClient.LeaseRenew, &dcpb.LockLeaseRequest{Ids: ids})
}

// TimeToLive describes a lease, if asked with those of its keys that the caller may read.
func (k *KeySpace) TimeToLive(ctx context.Context, id int64, keys bool) (*dcpb.LockLeaseReply, error) {
	return k.leaseCall(ctx, false, dcpb.LockClient.LeaseTimeToLive, &dcpb.LockLeaseRequest{Id: id, Keys: keys})
}

// Leases returns the ids of all leases.
func (k *KeySpace) Leases(ctx context.Context) (*dcpb.LockLeaseReply, error) {
	return k.leaseCall(ctx, false, dcpb.LockClient.LeaseList, &dcpb.LockLeaseRequest{})
}
