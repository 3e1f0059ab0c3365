package etcd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"missingos/srv/dc"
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

// take returns when the entry has its turn, with a revision at which it had. If it fails, it leaves the queue, unless
// an earlier call with the same lease may have got the turn.
func (q queues) take(ctx context.Context, e *queuepb.Entry) (*queuepb.Place, int64, error) {
	p, isNew, err := q.enter(ctx, e)
	if err != nil {
		return nil, 0, err
	}
	var revision int64
	var waited atomic.Bool
	err = q.run(ctx, func(ctx context.Context) (err error) {
		revision, err = q.awaitTurn(ctx, p, &waited)
		return err
	})
	if err == nil {
		return p, revision, nil
	}
	if isNew || waited.Load() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), dc.OpTimeout)
		defer cancel()
		_, _ = q.leave(ctx, p) // or else the key goes with its lease
	}
	return nil, 0, err
}

// enter gives an entry's key its value. It is not cancelled, since the caller must learn whether there is a key.
func (q queues) enter(ctx context.Context, e *queuepb.Entry) (p *queuepb.Place, isNew bool, _ error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), dc.OpTimeout)
	defer cancel()
	p = &queuepb.Place{Name: e.Name, Lease: e.Lease}
	if p.Lease == 0 {
		granted, err := q.s.cfg.Keys.Grant(ctx, 0, defaultLeaseSeconds)
		if err != nil {
			return nil, false, err
		}
		p.Lease = granted.Id
	}
	p.Key = fmt.Appendf(nil, "%s/%x", e.Name, p.Lease)
	get := &command.KeyRequestOp{RequestRange: &command.KeyRangeRequest{Key: p.Key, KeysOnly: true}}
	out, err := q.s.cfg.Keys.Txn(ctx, &command.KeyTxnRequest{
		Compare: []*command.KeyCompare{{Key: p.Key, Target: command.KeyCompare_TARGET_VALUE, Value: e.Value}},
		Success: []*command.KeyRequestOp{get},
		Failure: []*command.KeyRequestOp{get, putAt(p, e.Value)},
	})
	if err != nil {
		return nil, false, err
	}
	p.Rev = out.Revision
	before := out.Responses[0].ResponseRange.Kvs
	if len(before) > 0 {
		p.Rev = before[0].CreateRevision
	}
	return p, len(before) == 0, nil
}

func putAt(p *queuepb.Place, value []byte) *command.KeyRequestOp {
	return &command.KeyRequestOp{RequestPut: &command.KeyPutRequest{Key: p.GetKey(), Value: value, Lease: p.GetLease()}}
}

// awaitTurn watches only the key before p and p's own, so a release wakes one waiter.
func (q queues) awaitTurn(ctx context.Context, p *queuepb.Place, waited *atomic.Bool) (revision int64, _ error) {
	previous := oldestOf(p.Name)
	previous.SortOrder, previous.MaxCreateRevision = command.KeyRangeRequest_SORT_ORDER_DESCEND, p.Rev-1
	previous.KeysOnly = true
	for {
		out, err := persist(ctx, func() (*command.KeyTxnResponse, error) {
			return q.whileQueued(ctx, p, &command.KeyRequestOp{RequestRange: previous})
		})
		if err != nil {
			return 0, err
		} else if !out.Succeeded {
			return 0, errExpired
		}
		ahead := out.Responses[0].ResponseRange.Kvs
		if len(ahead) == 0 {
			return out.Revision, nil
		}
		waited.Store(true)
		err = q.follow(ctx, func(*mvccpb.Event) error { return errLookAgain },
			&etcdserverpb.WatchCreateRequest{Key: ahead[0].Key, StartRevision: out.Revision + 1},
			&etcdserverpb.WatchCreateRequest{Key: p.Key, StartRevision: out.Revision + 1})
		if err != nil {
			return 0, err
		}
	}
}

func (q queues) leave(ctx context.Context, p *queuepb.Place) (*command.KeyTxnResponse, error) {
	remove := &command.KeyDeleteRangeRequest{Key: p.GetKey()}
	return q.whileQueued(ctx, p, &command.KeyRequestOp{RequestDeleteRange: remove})
}

// whileQueued runs op on condition that the key of p has not been deleted.
func (q queues) whileQueued(
	ctx context.Context, p *queuepb.Place, op *command.KeyRequestOp,
) (*command.KeyTxnResponse, error) {
	if p == nil {
		return nil, errNoPlace
	} else if len(p.Key) == 0 {
		return nil, rpctypes.ErrGRPCEmptyKey
	}
	return q.s.cfg.Keys.Txn(ctx, &command.KeyTxnRequest{
		Compare: []*command.KeyCompare{{Key: p.Key, Target: command.KeyCompare_TARGET_CREATE, CreateRevision: p.Rev}},
		Success: []*command.KeyRequestOp{op},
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
