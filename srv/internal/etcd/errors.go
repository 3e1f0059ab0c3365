package etcd

import (
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"missingos/srv/dc"
)

// etcdErrors are those that clients recognize by their exact text.
var etcdErrors = map[dc.Kind]error{
	dc.KeyCompacted:      rpctypes.ErrGRPCCompacted,
	dc.KeyFutureRevision: rpctypes.ErrGRPCFutureRev,
	dc.KeyDuplicate:      rpctypes.ErrGRPCDuplicateKey,
	dc.KeyTooManyOps:     rpctypes.ErrGRPCTooManyOps,
	dc.KeyNotFound:       rpctypes.ErrGRPCKeyNotFound,
	dc.KeyLeaseNotFound:  rpctypes.ErrGRPCLeaseNotFound,
	dc.Denied:            rpctypes.ErrGRPCPermissionDenied,
	dc.NotOwner:          rpctypes.ErrGRPCPermissionDenied,
	dc.NoSpace:           rpctypes.ErrGRPCNoSpace,
	dc.OverQuota:         rpctypes.ErrGRPCNoSpace,
	dc.Busy:              rpctypes.ErrGRPCRequestTooManyRequests,
	dc.Again:             rpctypes.ErrGRPCRequestTooManyRequests,
	dc.Corrupt:           rpctypes.ErrGRPCCorrupt,
	dc.Interrupted:       rpctypes.ErrGRPCCanceled,
	// The outcome is unknown. The Go client repeats a read after this error, and no change.
	dc.Unavailable: rpctypes.ErrGRPCTimeout,
	dc.NotLeader:   rpctypes.ErrGRPCTimeout,
}

// toStatus returns the error for a client. A refusal that etcd does not have keeps our text, which names the cause.
// Nil and a gRPC status stay as they are.
func toStatus(err error) error {
	if _, is := err.(interface{ GRPCStatus() *status.Status }); is || err == nil {
		return err
	}
	kind, code := dc.KindOf(err), codes.Internal
	if known, ok := etcdErrors[kind]; ok {
		return known
	}
	switch kind {
	case dc.Invalid, dc.TooLarge, dc.NameTooLong:
		code = codes.InvalidArgument
	case dc.KeyNoKeySpace:
		return status.Errorf(codes.FailedPrecondition, "%.1000s; `dcctl etcd start` makes the key space", err)
	case dc.Unsupported:
		code = codes.Unimplemented
	}
	return status.Errorf(code, "%.1000s", err)
}
