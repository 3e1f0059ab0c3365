package lock

import (
	"cmp"
	"context"
	"errors"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// Permission checks of transactions and settings, which come through control files. They are checked here, or as they
// are applied. modes.go has the checks of system calls.

// rootOnly guards what concerns the whole store.
func (s *Service) rootOnly(op string, h *dcpb.Header) error {
	return dc.Wrap(s.cfg.Auth.Authorize(rpc.Principal(h), dc.VerbAdmin, "lock/.dc/ctl"), op, "")
}

func caller(p dc.Principal) *command.LockCaller {
	return &command.LockCaller{Uid: p.UID, Gid: p.GID, Groups: p.Groups}
}

// checkOwner has c refused unless it comes from the file's owner or root.
func (s *Service) checkOwner(ctx context.Context, h *dcpb.Header, c *command.LockSetAttr) error {
	const op = "lock.ctl"
	p := rpc.Principal(h)
	if p.UID == 0 {
		return nil
	}
	if s.cfg.Formats.Check(dc.Format012) == nil {
		c.Caller = caller(p)
		return nil
	}
	if err := lock.CheckPath(op, c.Path); err != nil {
		return err
	}
	return s.view(ctx, op, h, func(rd storage.Reader) error { return lock.CheckOwner(rd, op, p, c.Path) })
}

// txn replicates a transaction of p, with its permission checks.
func (s *Service) txn(
	ctx context.Context, t *term, id dc.RequestID, p dc.Principal, c *command.LockTxn,
) (*command.LockResult, error) {
	if p.UID == 0 {
		return t.do(ctx, id, c)
	}
	if s.cfg.Formats.Check(dc.Format012) == nil {
		c.Caller = caller(p)
		return t.do(ctx, id, c)
	}
	return t.checkedTxn(ctx, id, p, c)
}

// checkedTxn checks a transaction before it is proposed, for replicas that cannot check it as they apply it. Which
// branch will run is not known yet. So a branch that p may not run is replaced by an operation that always fails, and
// that failure is reported as the refusal.
func (t *term) checkedTxn(
	ctx context.Context, id dc.RequestID, p dc.Principal, c *command.LockTxn,
) (*command.LockResult, error) {
	refusals := map[string]error{} // by the path of the failing operation
	err := t.replica.View(ctx, func(rd storage.Reader) error {
		for _, cond := range c.Conditions {
			if err := lock.CheckCondition(rd, p, cond); err != nil {
				return err
			}
		}
		for _, branch := range []*[]*command.LockTxnOp{&c.Then, &c.Otherwise} {
			for _, o := range *branch {
				if err := lock.CheckOperation(rd, p, o); errors.Is(err, dc.Denied) {
					*branch, refusals[o.Path] = []*command.LockTxnOp{{Path: o.Path}}, err
					break
				}
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	res, err := t.do(ctx, id, c)
	if e, ok := errors.AsType[*dc.Error](err); ok && e.Kind == dc.Invalid {
		return nil, cmp.Or(refusals[e.Path], err)
	}
	for i, f := range res.GetReads() {
		if !f.Dir && !f.Absent && !p.May(lock.Perm(f), dc.MayRead) {
			res.Reads[i] = lock.Withheld(f)
		}
	}
	return res, err
}
