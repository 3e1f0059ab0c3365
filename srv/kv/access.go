package kv

import (
	"context"
	"errors"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// What comes through control files is checked here, or as it is applied. modes.go has the checks of system calls.

// bulkOwner is who the new rows of a transaction or a load belong to.
func bulkOwner(h *dcpb.Header) *command.KVOwner {
	p := rpc.Principal(h)
	return owner(p, 0o644&^p.Umask)
}

// callerOf returns who a request is checked for; nil for root. table is the owner and mode of the table, which the
// request brings along. A node before 0.12 brings none, and its kernel has checked the table already.
func callerOf(h *dcpb.Header, table *command.KVOwner) *command.KVCaller {
	p := rpc.Principal(h)
	if p.UID == 0 {
		return nil
	}
	if table == nil {
		table = &command.KVOwner{Mode: 0o777}
	}
	return &command.KVCaller{Uid: p.UID, Gid: p.GID, Groups: p.Groups, Table: table}
}

// viewerOf is for requests that are also made for system calls. Those bring no table, and are not checked again.
func viewerOf(op string, h *dcpb.Header, rd kv.Rows, table uint64, perm *command.KVOwner) *kv.Viewer {
	if perm == nil {
		return nil
	}
	return kv.NewViewer(op, rd, table, callerOf(h, perm))
}

// toRead returns the rights that it takes to see a row with its value, or without.
func toRead(value bool) dc.Right {
	if value {
		return dc.MayRead
	}
	return 0
}

// checkLoad has c refused unless the caller may put all its rows: as it is applied, or now if some replica cannot check.
func (s *Service) checkLoad(ctx context.Context, h *dcpb.Header, who *command.KVCaller, c *command.KVLoad) error {
	const op = "kv.load"
	if who == nil || s.cfg.Formats.Check(dc.Format012) == nil {
		c.Caller = who
		return nil
	}
	return s.view(ctx, op, h, c.Table, func(rd kv.Rows, _ *kv.Table) error {
		return kv.NewGuard(op, rd, c.Table, who).CheckLoad(c)
	})
}

// txn replicates a transaction, with its permission checks.
func (s *Service) txn(
	ctx context.Context, h *dcpb.Header, who *command.KVCaller, c *command.KVTxn,
) (*command.KVResult, error) {
	const op = "kv.txn"
	if who == nil || s.cfg.Formats.Check(dc.Format012) == nil {
		c.Caller = who
		return s.request(ctx, op, h, c)
	}
	// Some replica cannot check, so the check comes first, when it is not known yet which branch will run. A branch that
	// the caller may not run is replaced by an action that always fails, and that failure is reported as the refusal.
	var refusal error
	err := s.view(ctx, op, h, c.Table, func(rd kv.Rows, _ *kv.Table) error {
		guard := kv.NewGuard(op, rd, c.Table, who)
		for _, cond := range c.Conditions {
			if err := guard.CheckCondition(cond); err != nil {
				return err
			}
		}
		for _, branch := range []*[]*command.KVAction{&c.Then, &c.Otherwise} {
			for _, a := range *branch {
				if err := guard.CheckAction(a); errors.Is(err, dc.Denied) {
					*branch, refusal = []*command.KVAction{{Key: a.Key}}, err
					break
				}
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	res, err := s.request(ctx, op, h, c)
	if refusal != nil && (errors.Is(err, dc.Invalid) || errors.Is(err, dc.IsDir) || errors.Is(err, dc.NotDir)) {
		return nil, refusal
	}
	return res, err
}
