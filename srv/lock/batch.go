package lock

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// Batch does puts, acquisitions and releases of one principal in one command. One that is refused has changed nothing. dc.Unsupported: not all nodes know of batches.
func (s *Service) Batch(ctx context.Context, r *dcpb.LockBatchRequest) (*command.LockResult, error) {
	const op = "lock.batch"
	t, p, err := s.admit(op, r.Header)
	if err != nil {
		return nil, err
	}
	if err := s.batches(); err != nil {
		return nil, err
	}
	if n := len(r.Batch.GetChanges()); n == 0 || n > dc.MaxConvoy {
		return nil, dc.Errorf(dc.Invalid, op, "", "a batch must have 1 to %d changes (MaxConvoy)", dc.MaxConvoy)
	}
	if err := t.ownAll(op, p, r.Batch.Changes); err != nil {
		return nil, err
	}
	for _, c := range r.Batch.Changes {
		if err := s.checkRowLock(c.Acquire.GetPath(), c.Release.GetPath()); err != nil {
			return nil, err
		}
	}
	if err := t.awaitOverdue(ctx, func() leaseUse { return leaseUseOfChange(r.Batch) }); err != nil {
		return nil, err
	}
	if err := s.authorizeBatch(t, r); err != nil {
		return nil, err
	}
	s.markSteps(lock.Command(r.Batch), r.Replacements)
	return t.write(ctx, r.Header, r.Batch, r.Replacements)
}

// ownAll refuses changes in the name of another than p.
func (t *term) ownAll(op string, p dc.Principal, changes []*command.LockChange) error {
	checked := map[uint64]bool{0: true}
	for _, c := range changes {
		if c.Put != nil && (c.Put.Uid != p.UID || c.Put.Gid != p.GID) || c.Acquire != nil && dc.NodeID(c.Acquire.Node) != p.Node {
			return dc.Errorf(dc.Denied, op, "", "a change names a different user or node than its request")
		}
		for _, session := range []uint64{c.Acquire.GetSession(), c.Release.GetSession()} {
			if checked[session] {
				continue
			}
			if err := t.own(op, p, session); err != nil {
				return err
			}
			checked[session] = true
		}
	}
	return nil
}
