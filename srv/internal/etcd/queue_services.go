package etcd

import (
	"context"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"missingos/srv/internal/etcd/queuepb"
	"missingos/storage/command"
)

// The names of the services in gRPC.
const (
	lockName     = "v3lockpb.Lock"
	electionName = "v3electionpb.Election"
)

// Clients recognize these by their text.
var (
	errExpired   = status.Error(codes.Unknown, "mutex: session is expired")
	errNotLeader = status.Error(codes.Unknown, "election: not leader")
	errNoLeader  = status.Error(codes.Unknown, "election: no leader")
	errNoPlace   = status.Error(codes.Unknown, `"leader" field must be provided`)
)

func registerQueues(ms methods, q queues) {
	lock, election := queuepb.Lock_ServiceDesc, queuepb.Election_ServiceDesc
	lock.ServiceName, election.ServiceName = lockName, electionName
	ms.RegisterService(&lock, queuepb.LockServer(lockService{queues: q}))
	ms.RegisterService(&election, queuepb.ElectionServer(electionService{queues: q}))
	ms["/"+lockName+"/Lock"].waits, ms["/"+electionName+"/Campaign"].waits = true, true
}

func (q queues) header(revision int64) *queuepb.Header {
	h := q.s.header(revision)
	return &queuepb.Header{ClusterId: h.ClusterId, MemberId: h.MemberId, Revision: h.Revision, RaftTerm: h.RaftTerm}
}

type lockService struct {
	queuepb.UnimplementedLockServer
	queues
}

func (l lockService) Lock(ctx context.Context, r *queuepb.Entry) (*queuepb.Locked, error) {
	p, revision, err := l.take(ctx, &queuepb.Entry{Name: r.Name, Lease: r.Lease})
	if err != nil {
		return nil, err
	}
	return &queuepb.Locked{Header: l.header(revision), Key: p.Key}, nil
}

func (l lockService) Unlock(ctx context.Context, r *queuepb.Key) (*queuepb.Done, error) {
	if len(r.Key) == 0 {
		return nil, rpctypes.ErrGRPCEmptyKey
	}
	out, err := l.s.cfg.Keys.DeleteRange(ctx, &command.KeyDeleteRangeRequest{Key: r.Key})
	if err != nil {
		return nil, err
	}
	return &queuepb.Done{Header: l.header(out.Revision)}, nil
}

type electionService struct {
	queuepb.UnimplementedElectionServer
	queues
}

// Campaign fails if the candidate's lease ends while it waits. etcd would declare it the leader.
func (e electionService) Campaign(ctx context.Context, r *queuepb.Entry) (*queuepb.Elected, error) {
	p, revision, err := e.take(ctx, r)
	if err != nil {
		return nil, err
	}
	return &queuepb.Elected{Header: e.header(revision), Leader: p}, nil
}

// Proclaim keeps the key's lease if the request names none.
func (e electionService) Proclaim(ctx context.Context, r *queuepb.Change) (*queuepb.Done, error) {
	put := putAt(r.Leader, r.Value)
	put.RequestPut.IgnoreLease = put.RequestPut.Lease == 0
	out, err := e.whileQueued(ctx, r.Leader, put)
	if err != nil {
		return nil, err
	} else if !out.Succeeded {
		return nil, errNotLeader
	}
	return &queuepb.Done{Header: e.header(out.Revision)}, nil
}

func (e electionService) Resign(ctx context.Context, r *queuepb.Change) (*queuepb.Done, error) {
	out, err := e.leave(ctx, r.Leader)
	if err != nil {
		return nil, err
	}
	return &queuepb.Done{Header: e.header(out.Revision)}, nil
}

func (e electionService) Leader(ctx context.Context, r *queuepb.Name) (*queuepb.First, error) {
	out, err := e.s.cfg.Keys.Range(ctx, oldestOf(r.Name))
	if err != nil {
		return nil, err
	} else if len(out.Kvs) == 0 {
		return nil, errNoLeader
	}
	return &queuepb.First{Header: e.header(out.Revision), Kv: out.Kvs[0]}, nil
}

func (e electionService) Observe(r *queuepb.Name, stream queuepb.Election_ObserveServer) error {
	return e.run(stream.Context(), func(ctx context.Context) (err error) {
		for err == nil {
			err = e.observeLeader(ctx, oldestOf(r.Name), stream.Send)
		}
		return err
	})
}

// observeLeader sends the values of the present leader, or else of the next one, until that has gone.
func (e electionService) observeLeader(
	ctx context.Context, queue *command.KeyRangeRequest, send func(*queuepb.First) error,
) error {
	out, err := persist(ctx, func() (*command.KeyRangeResponse, error) { return e.s.cfg.Keys.Range(ctx, queue) })
	if err != nil {
		return err
	}
	var leader []byte
	if len(out.Kvs) > 0 {
		leader = out.Kvs[0].Key
		if err := send(&queuepb.First{Header: e.header(out.Revision), Kv: out.Kvs[0]}); err != nil {
			return err
		}
	}
	return e.follow(ctx, func(event *mvccpb.Event) error {
		kv := event.Kv
		if leader != nil && string(kv.Key) != string(leader) {
			return nil
		} else if event.Type == mvccpb.Event_DELETE {
			return errLookAgain
		}
		leader = kv.Key
		return send(&queuepb.First{Header: e.header(kv.ModRevision), Kv: &command.KeyValue{
			Key: kv.Key, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version,
			Value: kv.Value, Lease: kv.Lease,
		}})
	}, &etcdserverpb.WatchCreateRequest{Key: queue.Key, RangeEnd: queue.RangeEnd, StartRevision: out.Revision + 1})
}
