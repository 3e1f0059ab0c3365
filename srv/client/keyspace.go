package client

import (
	"context"
	"fmt"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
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

	reads, writes convoys[*command.KeyCall, command.KeyOutcome]
	lasting       *window // of TxnThroughOutage
}

// KeySpace returns the key space at dir, a path relative to /dc/lock. It sends nothing yet.
func (l *Lock) KeySpace(dir string) *KeySpace {
	k := &KeySpace{lock: l, dir: dir, lasting: newWindow(randomID(), dc.MaxInFlightPerClient)}
	k.reads.send, k.writes.send, k.writes.changes = k.sender(false), k.sender(true), true
	return k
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

// DeleteRange deletes keys in one revision. A partial deletion is dc.Unsupported until the upgrade to 0.14 is
// finalized.
func (k *KeySpace) DeleteRange(
	ctx context.Context, r *command.KeyDeleteRangeRequest,
) (*command.KeyDeleteRangeResponse, error) {
	if r.GetPartial() || r.GetMaxModRevision() != 0 {
		if err := k.lock.c.cfg.Formats.Check(dc.Format014); err != nil {
			return nil, err
		}
	}
	o, err := k.call(ctx, &command.KeyCall{Op: &command.KeyRequestOp{RequestDeleteRange: r}})
	return o.GetResponse().GetResponseDeleteRange(), err
}

// Txn runs a transaction. All that it changes has one revision.
func (k *KeySpace) Txn(ctx context.Context, r *command.KeyTxnRequest) (*command.KeyTxnResponse, error) {
	o, err := k.call(ctx, &command.KeyCall{Op: &command.KeyRequestOp{RequestTxn: r}})
	return o.GetResponse().GetResponseTxn(), err
}

// TxnThroughOutage is [KeySpace.Txn] for a caller that must learn the outcome. It tries for up to dc.DedupeWindow.
func (k *KeySpace) TxnThroughOutage(ctx context.Context, r *command.KeyTxnRequest) (*command.KeyTxnResponse, error) {
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, windowKey{}, k.lasting), dc.DedupeWindow)
	defer cancel()
	return k.Txn(ctx, r)
}

// Compact raises the floor of the key space to a revision, and returns the present revision. The history of /dc/lock
// stays as it is.
func (k *KeySpace) Compact(ctx context.Context, revision int64) (int64, error) {
	o, err := k.call(ctx, &command.KeyCall{Compact: &revision})
	return o.GetStatus().GetRevision(), err
}

// call has c run, with the calls of others if one is under way. A large call, or the read of a range, goes alone, so
// that it holds up nobody.
func (k *KeySpace) call(ctx context.Context, c *command.KeyCall) (*command.KeyOutcome, error) {
	if err := k.lock.c.cfg.Formats.Check(dc.Format013); err != nil {
		return nil, err
	}
	if err := c.Check(); err != nil {
		return nil, err
	}
	g, err := k.lock.c.Group(LockGroup)
	if err != nil {
		return nil, err
	}
	writes, size := c.Writes(), c.SizeVT()
	alone := func() (*command.KeyOutcome, error) {
		outcomes, err := k.send(ctx, writes, func() []*command.KeyCall { return []*command.KeyCall{c} })
		if err != nil {
			return nil, err
		}
		return outcomes[0], nil
	}
	with := convoyKeyOf(ctx, 0, g)
	if who, _ := dc.PrincipalOf(ctx); len(who.Groups) > 0 { // the modes are checked for the principal of the batch
		with.groups = fmt.Sprint(who.Groups)
	}
	var o *command.KeyOutcome
	switch {
	case size > convoyPutBytes || !writes && c.Scans() || !dc.FenceOf(ctx).IsZero() || ctx.Value(windowKey{}) != nil:
		o, err = alone()
	case writes:
		o, err = k.writes.ask(ctx, k.lock.c, with, c, size, alone)
	default:
		o, err = k.reads.ask(ctx, k.lock.c, with, c, size, alone)
	}
	if err != nil {
		return nil, keyCallFailure(err)
	}
	return o, o.Refusal.Err()
}

// keyCallFailure keeps a request that has expired on its way from looking like a compacted revision.
func keyCallFailure(err error) error {
	if dc.KindOf(err) == dc.KeyCompacted {
		return dc.Errorf(dc.Unavailable, "", "", "%v", err)
	}
	return err
}

func (k *KeySpace) sender(
	writes bool,
) func(context.Context, convoyKey, func() []*command.KeyCall) ([]*command.KeyOutcome, error) {
	return func(ctx context.Context, _ convoyKey, calls func() []*command.KeyCall) ([]*command.KeyOutcome, error) {
		return k.send(ctx, writes, calls)
	}
}

// send returns the outcomes of the first calls, and at least one.
func (k *KeySpace) send(
	ctx context.Context, writes bool, calls func() []*command.KeyCall,
) ([]*command.KeyOutcome, error) {
	attempt := func(ctx context.Context, c dcpb.LockClient, h *dcpb.Header) (*dcpb.LockKeysReply, error) {
		all := calls()
		for i, call := range all {
			if call == nil { // its caller has left
				all[i] = &command.KeyCall{}
			}
		}
		return c.Keys(ctx, &dcpb.LockKeysRequest{Header: h, Dir: k.dir, Calls: all, ReadOnly: !writes})
	}
	reply, err := lockCall(ctx, k.lock, writes, attempt)
	return reply.GetOutcomes(), err
}
