package client

import (
	"context"

	"missingos/srv/dc"
	"missingos/storage/command"
)

// A KeySpace is a flat directory of /dc/lock whose files are keys with etcd's semantics. Every call is linearizable,
// and is judged for the principal of its context. [dc.KeyCompacted] and its neighbours tell the refusals apart. An
// empty key, and a put that both gives and ignores a value or lease, are dc.Invalid.
//
// Concurrent calls share commands and read rounds, so a program should have one KeySpace for a directory.
type KeySpace struct {
	lock *Lock
	dir  string
}

// KeySpace returns the key space at dir, a path relative to /dc/lock. It sends nothing yet.
func (l *Lock) KeySpace(dir string) *KeySpace {
	return &KeySpace{lock: l, dir: dir}
}

// Dir returns the path of the key space, relative to /dc/lock.
func (k *KeySpace) Dir() string { return k.dir }

// Prepare makes the key space, unless it exists. Only root may. An empty directory of root's becomes one and keeps its
// mode; a directory with files is dc.NotEmpty. Before the upgrade to 0.13 is finalized it is dc.Unsupported.
func (k *KeySpace) Prepare(ctx context.Context) error {
	_, err := k.call(ctx, &command.KeyCall{Prepare: true})
	return err
}

// Status returns the present revision, the floor and the totals.
func (k *KeySpace) Status(ctx context.Context) (*command.KeySpaceStatus, error) {
	o, err := k.call(ctx, &command.KeyCall{})
	return o.GetStatus(), err
}

// Range reads keys.
func (k *KeySpace) Range(ctx context.Context, r *command.KeyRangeRequest) (*command.KeyRangeResponse, error) {
	o, err := k.call(ctx, &command.KeyCall{Op: &command.KeyRequestOp{RequestRange: r}})
	return o.GetResponse().GetResponseRange(), err
}

// Put writes a key.
func (k *KeySpace) Put(ctx context.Context, r *command.KeyPutRequest) (*command.KeyPutResponse, error) {
	o, err := k.call(ctx, &command.KeyCall{Op: &command.KeyRequestOp{RequestPut: r}})
	return o.GetResponse().GetResponsePut(), err
}

// DeleteRange deletes keys in one revision.
func (k *KeySpace) DeleteRange(
	ctx context.Context, r *command.KeyDeleteRangeRequest,
) (*command.KeyDeleteRangeResponse, error) {
	o, err := k.call(ctx, &command.KeyCall{Op: &command.KeyRequestOp{RequestDeleteRange: r}})
	return o.GetResponse().GetResponseDeleteRange(), err
}

// Txn runs a transaction. All that it changes has one revision.
func (k *KeySpace) Txn(ctx context.Context, r *command.KeyTxnRequest) (*command.KeyTxnResponse, error) {
	o, err := k.call(ctx, &command.KeyCall{Op: &command.KeyRequestOp{RequestTxn: r}})
	return o.GetResponse().GetResponseTxn(), err
}

// Compact raises the floor of the key space to a revision, and returns the present revision. The history of /dc/lock
// stays as it is.
func (k *KeySpace) Compact(ctx context.Context, revision int64) (int64, error) {
	o, err := k.call(ctx, &command.KeyCall{Compact: &revision})
	return o.GetStatus().GetRevision(), err
}

func (k *KeySpace) call(context.Context, *command.KeyCall) (*command.KeyOutcome, error) {
	return nil, dc.Errorf(dc.Unsupported, "lock.keys", k.dir, "not implemented")
}
