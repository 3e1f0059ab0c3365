package etcd

import (
	"context"
	"errors"
	"fmt"
	"io"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"missingos/srv/internal/etcd/queuepb"
	"missingos/storage/command"
)

// defaultLeaseSeconds is the life of a lock that is asked for without a lease, as in etcd.
const defaultLeaseSeconds = 60

// queues are what locks and elections are made of. The queue of a name is the keys NAME/LEASE, and the oldest of them
// has its turn. etcd's Go client uses the same keys, so its locks and those of the services exclude each other.
type queues struct{ *watchServer }

// oldestOf reads the first key of a queue.
func oldestOf(name []byte) *command.KeyRangeRequest {
	return &command.KeyRangeRequest{
		Key: fmt.Appendf(nil, "%s/", name), RangeEnd: fmt.Appendf(nil, "%s%c", name, '/'+1), Limit: 1,
		SortTarget: command.KeyRangeRequest_SORT_TARGET_CREATE, SortOrder: command.KeyRangeRequest_SORT_ORDER_ASCEND,
	}
}

func putAt(p *queuepb.Place, value []byte) *command.KeyRequestOp {
	return &command.KeyRequestOp{RequestPut: &command.KeyPutRequest{Key: p.GetKey(), Value: value, Lease: p.GetLease()}}
}

// awaitChange returns when one of two keys has changed after a revision.
func (q queues) awaitChange(ctx context.Context, after int64, a, b []byte) error {
	return q.follow(ctx, func(*mvccpb.Event) error { return errLookAgain },
		&etcdserverpb.WatchCreateRequest{Key: a, StartRevision: after + 1},
		&etcdserverpb.WatchCreateRequest{Key: b, StartRevision: after + 1})
}

func (q queues) leave(ctx context.Context, p *queuepb.Place) (*command.KeyTxnResponse, error) {
	remove := &command.KeyDeleteRangeRequest{Key: p.GetKey()}
	return q.whileQueued(ctx, p, &command.KeyRequestOp{RequestDeleteRange: remove})
}

// whileQueued runs ops on condition that the key of p has not been deleted.
func (q queues) whileQueued(
	ctx context.Context, p *queuepb.Place, ops ...*command.KeyRequestOp,
) (*command.KeyTxnResponse, error) {
	if p == nil {
		return nil, errNoPlace
	} else if len(p.Key) == 0 {
		return nil, rpctypes.ErrGRPCEmptyKey
	}
	return q.s.cfg.Keys.Txn(ctx, &command.KeyTxnRequest{
		Compare: []*command.KeyCompare{{Key: p.Key, Target: command.KeyCompare_TARGET_CREATE, CreateRevision: p.Rev}},
		Success: ops,
	})
}

var errLookAgain = errors.New("the keys must be read again")

// follow passes the events of watches to fn. It returns nil when fn returns errLookAgain, or if history has lost some.
func (q queues) follow(
	ctx context.Context, fn func(*mvccpb.Event) error, watches ...*etcdserverpb.WatchCreateRequest,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := q.serveWatcher(ctx, &follower{watches, fn}); !errors.Is(err, errLookAgain) {
		return err
	}
	return nil
}

// A follower is a watcher within this process.
type follower struct {
	unsent []*etcdserverpb.WatchCreateRequest
	fn     func(*mvccpb.Event) error
}

func (f *follower) Recv() (*etcdserverpb.WatchRequest, error) {
	if len(f.unsent) == 0 {
		return nil, io.EOF
	}
	create := &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: f.unsent[0]}
	f.unsent = f.unsent[1:]
	return &etcdserverpb.WatchRequest{RequestUnion: create}, nil
}

func (f *follower) Send(r *etcdserverpb.WatchResponse) error {
	if r.CompactRevision != 0 {
		return errLookAgain
	} else if r.Canceled {
		return status.Error(codes.FailedPrecondition, r.CancelReason)
	}
	for _, e := range r.Events {
		if err := f.fn(e); err != nil {
			return err
		}
	}
	return nil
}
