package lock

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// Txns runs transactions in order, in one command or on one linearizable view. It may run only the first ones.
func (s *Service) Txns(ctx context.Context, r *dcpb.LockTxnsRequest) (*dcpb.LockTxnsReply, error) {
	const op = "lock.txn"
	t, p, err := s.admit(op, r.Header)
	if err != nil {
		return nil, err
	}
	if err := s.cfg.Formats.Check(dc.Format012); err != nil { // the client has seen the gate open, and tries again
		return nil, dc.Errorf(dc.Unavailable, op, "", "%v", err)
	}
	if n := len(r.Txns); n == 0 || n > dc.MaxConvoy {
		return nil, dc.Errorf(dc.Invalid, op, "", "a batch must have 1 to %d transactions (MaxConvoy)", dc.MaxConvoy)
	}
	c := &command.LockTxns{}
	for _, request := range r.Txns {
		x := s.txnCommand(p, request)
		if x.Refusal = request.Refusal; p.UID != 0 {
			x.Caller = caller(p)
		}
		c.Txns = append(c.Txns, x)
	}
	if err := t.awaitOverdue(ctx, func() leaseUse { return leaseUseOfTxns(c.Txns...) }); err != nil {
		return nil, err
	}
	var res *command.LockResult
	if r.ReadOnly {
		res, err = s.readTxns(ctx, t, c)
	} else {
		res, err = t.do(ctx, rpc.RequestID(r.Header), c)
	}
	if err != nil {
		return nil, err
	}
	reply := &dcpb.LockTxnsReply{}
	for _, one := range res.Txns {
		reply.Txns = append(reply.Txns, txnReply(one))
	}
	return reply, nil
}

func (s *Service) readTxns(ctx context.Context, t *term, c *command.LockTxns) (res *command.LockResult, err error) {
	done, err := s.replacements.AwaitWriters(ctx, t.replica.Group(), readByTxns(c.Txns))
	if err != nil {
		return nil, err
	}
	defer done()
	err = t.replica.View(ctx, func(rd storage.Reader) (err error) {
		res, err = lock.ReadTxns(rd, c)
		return err
	})
	return res, err
}

// checkTxns replaces each refused transaction by its refusal. That goes through the log, so a retry gets the first
// attempt's results even if the policy has changed in between.
func (s *Service) checkTxns(ctx context.Context, c *guard.Call, r *dcpb.LockTxnsRequest) error {
	r.Txns = slices.Clone(r.Txns)
	for i, x := range r.Txns[:min(len(r.Txns), dc.MaxConvoy)] {
		if err := s.checkTxn(ctx, c, x); err != nil {
			r.Txns[i] = &dcpb.LockTxnRequest{Refusal: command.NewRefusal(err)}
		}
	}
	return nil
}

func (s *Service) txnCommand(p dc.Principal, r *dcpb.LockTxnRequest) *command.LockTxn {
	c := &command.LockTxn{Uid: p.UID, Gid: p.GID, Then: operations(r.Then), Otherwise: operations(r.Otherwise)}
	if s.cfg.Formats.Check(dc.Format013) == nil {
		c.Umask = p.Umask
	}
	c.Format015 = s.cfg.Formats.Check(dc.Format015) == nil
	for _, x := range r.Conditions {
		c.Conditions = append(c.Conditions, &command.LockCondition{
			Path: x.Path, Version: x.Version, Absent: x.Absent, Present: x.Present, Value: x.Value, Fence: x.Fence,
			Created: x.Created,
		})
	}
	return c
}

func txnReply(res *command.LockResult) *dcpb.LockTxnReply {
	out := &dcpb.LockTxnReply{Then: res.Then, Revision: res.Revision, Refusal: res.Refusal}
	for _, f := range res.Reads {
		out.Reads = append(out.Reads, fileInfo(f))
	}
	return out
}
