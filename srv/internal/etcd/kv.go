package etcd

import (
	"context"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"missingos/storage/command"
)

type kvService struct {
	etcdserverpb.UnimplementedKVServer
	*Server
}

// Range is linearizable also where a serializable one would do.
func (s kvService) Range(ctx context.Context, r *etcdserverpb.RangeRequest) (*etcdserverpb.RangeResponse, error) {
	return relay(ctx, r, rangeRequest, s.cfg.Keys.Range, rangeResponse, s.header)
}

func (s kvService) Put(ctx context.Context, r *etcdserverpb.PutRequest) (*etcdserverpb.PutResponse, error) {
	return relay(ctx, r, putRequest, s.cfg.Keys.Put, putResponse, s.header)
}

func (s kvService) DeleteRange(
	ctx context.Context, r *etcdserverpb.DeleteRangeRequest,
) (*etcdserverpb.DeleteRangeResponse, error) {
	return relay(ctx, r, deleteRequest, s.deleteRange, deleteResponse, s.header)
}

func (s kvService) Txn(ctx context.Context, r *etcdserverpb.TxnRequest) (*etcdserverpb.TxnResponse, error) {
	return relay(ctx, r, txnRequest, s.cfg.Keys.Txn, txnResponse, s.header)
}

// Compact has nothing more to wait for if the request is physical: no older revision can be read once it returns.
func (s kvService) Compact(
	ctx context.Context, r *etcdserverpb.CompactionRequest,
) (*etcdserverpb.CompactionResponse, error) {
	revision, err := s.cfg.Keys.Compact(ctx, r.Revision)
	if err != nil {
		return nil, err
	}
	return &etcdserverpb.CompactionResponse{Header: s.header(revision)}, nil
}

type headerFunc func(revision int64) *etcdserverpb.ResponseHeader

// innerHeader is that of a response within a transaction.
func innerHeader(revision int64) *etcdserverpb.ResponseHeader {
	return &etcdserverpb.ResponseHeader{Revision: revision}
}

// relay checks and converts a request, runs it, and converts the response.
func relay[Request, Call, Outcome, Response any](
	ctx context.Context, r *Request, in func(*Request) (*Call, error),
	run func(context.Context, *Call) (*Outcome, error), out func(*Outcome, headerFunc) *Response, header headerFunc,
) (*Response, error) {
	call, err := in(r)
	if err != nil {
		return nil, err
	}
	outcome, err := run(ctx, call)
	if err != nil {
		return nil, err
	}
	return out(outcome, header), nil
}

func rangeRequest(r *etcdserverpb.RangeRequest) (*command.KeyRangeRequest, error) {
	switch {
	case len(r.Key) == 0:
		return nil, rpctypes.ErrGRPCEmptyKey
	case command.KeyRangeRequest_SortOrder_name[int32(r.SortOrder)] == "",
		command.KeyRangeRequest_SortTarget_name[int32(r.SortTarget)] == "":
		return nil, rpctypes.ErrGRPCInvalidSortOption
	}
	return &command.KeyRangeRequest{
		Key: r.Key, RangeEnd: r.RangeEnd, Limit: r.Limit, Revision: r.Revision,
		SortOrder:  command.KeyRangeRequest_SortOrder(r.SortOrder),
		SortTarget: command.KeyRangeRequest_SortTarget(r.SortTarget), KeysOnly: r.KeysOnly, CountOnly: r.CountOnly,
		MinModRevision: r.MinModRevision, MaxModRevision: r.MaxModRevision,
		MinCreateRevision: r.MinCreateRevision, MaxCreateRevision: r.MaxCreateRevision,
	}, nil
}

func putRequest(r *etcdserverpb.PutRequest) (*command.KeyPutRequest, error) {
	switch {
	case len(r.Key) == 0:
		return nil, rpctypes.ErrGRPCEmptyKey
	case r.IgnoreValue && len(r.Value) != 0:
		return nil, rpctypes.ErrGRPCValueProvided
	case r.IgnoreLease && r.Lease != 0:
		return nil, rpctypes.ErrGRPCLeaseProvided
	}
	return &command.KeyPutRequest{
		Key: r.Key, Value: r.Value, Lease: r.Lease, PrevKv: r.PrevKv, IgnoreValue: r.IgnoreValue,
		IgnoreLease: r.IgnoreLease,
	}, nil
}

func deleteRequest(r *etcdserverpb.DeleteRangeRequest) (*command.KeyDeleteRangeRequest, error) {
	if len(r.Key) == 0 {
		return nil, rpctypes.ErrGRPCEmptyKey
	}
	return &command.KeyDeleteRangeRequest{Key: r.Key, RangeEnd: r.RangeEnd, PrevKv: r.PrevKv}, nil
}

func txnRequest(r *etcdserverpb.TxnRequest) (txn *command.KeyTxnRequest, err error) {
	txn = &command.KeyTxnRequest{}
	if txn.Compare, err = convertAll(r.Compare, compareRequest); err != nil {
		return nil, err
	}
	if txn.Success, err = convertAll(r.Success, opRequest); err != nil {
		return nil, err
	}
	txn.Failure, err = convertAll(r.Failure, opRequest)
	return txn, err
}

func convertAll[From, To any](from []From, convert func(From) (To, error)) (to []To, err error) {
	to = make([]To, len(from))
	for i := range from {
		if to[i], err = convert(from[i]); err != nil {
			return nil, err
		}
	}
	return to, nil
}

func compareRequest(c *etcdserverpb.Compare) (*command.KeyCompare, error) {
	switch {
	case len(c.Key) == 0:
		return nil, rpctypes.ErrGRPCEmptyKey
	case command.KeyCompare_Result_name[int32(c.Result)] == "":
		return nil, status.Errorf(codes.Unimplemented, "the result %d of Compare is not supported", c.Result)
	case command.KeyCompare_Target_name[int32(c.Target)] == "":
		return nil, status.Errorf(codes.Unimplemented, "the target %d of Compare is not supported", c.Target)
	}
	return &command.KeyCompare{
		Result: command.KeyCompare_Result(c.Result), Target: command.KeyCompare_Target(c.Target),
		Key: c.Key, RangeEnd: c.RangeEnd, Version: c.GetVersion(), CreateRevision: c.GetCreateRevision(),
		ModRevision: c.GetModRevision(), Value: c.GetValue(), Lease: c.GetLease(),
	}, nil
}

func opRequest(r *etcdserverpb.RequestOp) (op *command.KeyRequestOp, err error) {
	op = &command.KeyRequestOp{}
	switch r := r.Request.(type) {
	case *etcdserverpb.RequestOp_RequestRange:
		op.RequestRange, err = rangeRequest(r.RequestRange)
	case *etcdserverpb.RequestOp_RequestPut:
		op.RequestPut, err = putRequest(r.RequestPut)
	case *etcdserverpb.RequestOp_RequestDeleteRange:
		op.RequestDeleteRange, err = deleteRequest(r.RequestDeleteRange)
	case *etcdserverpb.RequestOp_RequestTxn:
		op.RequestTxn, err = txnRequest(r.RequestTxn)
	default:
		err = rpctypes.ErrGRPCKeyNotFound // as etcd answers an empty operation
	}
	return op, err
}

func keyValues(from []*command.KeyValue) []*mvccpb.KeyValue {
	to := make([]*mvccpb.KeyValue, len(from))
	for i, kv := range from {
		to[i] = keyValue(kv)
	}
	return to
}

func rangeResponse(r *command.KeyRangeResponse, header headerFunc) *etcdserverpb.RangeResponse {
	return &etcdserverpb.RangeResponse{Header: header(r.Revision), Kvs: keyValues(r.Kvs), More: r.More, Count: r.Count}
}

func putResponse(r *command.KeyPutResponse, header headerFunc) *etcdserverpb.PutResponse {
	return &etcdserverpb.PutResponse{Header: header(r.Revision), PrevKv: keyValue(r.PrevKv)}
}

func deleteResponse(r *command.KeyDeleteRangeResponse, header headerFunc) *etcdserverpb.DeleteRangeResponse {
	return &etcdserverpb.DeleteRangeResponse{
		Header: header(r.Revision), Deleted: r.Deleted, PrevKvs: keyValues(r.PrevKvs),
	}
}

func txnResponse(r *command.KeyTxnResponse, header headerFunc) *etcdserverpb.TxnResponse {
	txn := &etcdserverpb.TxnResponse{Header: header(r.Revision), Succeeded: r.Succeeded}
	for _, r := range r.Responses {
		op := &etcdserverpb.ResponseOp{}
		switch {
		case r.ResponseRange != nil:
			op.Response = &etcdserverpb.ResponseOp_ResponseRange{ResponseRange: rangeResponse(r.ResponseRange, innerHeader)}
		case r.ResponsePut != nil:
			op.Response = &etcdserverpb.ResponseOp_ResponsePut{ResponsePut: putResponse(r.ResponsePut, innerHeader)}
		case r.ResponseDeleteRange != nil:
			op.Response = &etcdserverpb.ResponseOp_ResponseDeleteRange{
				ResponseDeleteRange: deleteResponse(r.ResponseDeleteRange, innerHeader),
			}
		case r.ResponseTxn != nil:
			op.Response = &etcdserverpb.ResponseOp_ResponseTxn{ResponseTxn: txnResponse(r.ResponseTxn, innerHeader)}
		}
		txn.Responses = append(txn.Responses, op)
	}
	return txn
}
