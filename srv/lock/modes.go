package lock

import (
	"context"
	"errors"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// The modes of files in system calls. A change carries its caller, and is checked as it is applied. For a caller whose
// kernel is not trusted, a read is checked too, by checkView.

// untrusted tells whether the service checks the modes for a request.
func untrusted(h *dcpb.Header) bool {
	via := h.GetPrincipal().GetVia()
	return via.GetWorker() || via.GetUnchecked()
}

// changerOf returns whom the changes of a request are checked for; nil if a trusted kernel has the last word.
func changerOf(h *dcpb.Header) *command.LockCaller {
	c, checked := rpc.Principal(h).Changer()
	if !checked {
		return nil
	}
	return &command.LockCaller{Uid: c.UID, Gid: c.GID, Groups: c.Groups, Resolved: c.Resolved, Opened: c.Opened}
}

// authorize has a change checked as it is applied. While a replica may run 0.12, it checks an untrusted caller now
// instead. The guard checks the locks of rows.
func (s *Service) authorize(t *term, name string, h *dcpb.Header, op any) error {
	if c, ok := op.(*command.LockCreate); ok && c.Session != 0 && untrusted(h) {
		if err := t.own(name, rpc.Principal(h), c.Session); err != nil {
			return err
		}
	}
	if s.cfg.Formats.Check(dc.Format013) != nil {
		return t.checkChange(name, h, op)
	}
	switch who := changerOf(h); c := op.(type) {
	case *command.LockCreate:
		c.CheckedFor = who
	case *command.LockAcquire:
		c.CheckedFor = who
	case *command.LockPut:
		c.CheckedFor = who
	case *command.LockRemove:
		c.CheckedFor = who
	case *command.LockRename:
		c.CheckedFor = who
	case *command.LockSetAttr:
		c.CheckedFor = who
	}
	return nil
}

// checkChange checks a change in the leader's present state, if its caller is untrusted.
func (t *term) checkChange(name string, h *dcpb.Header, op any) error {
	if !untrusted(h) {
		return nil
	}
	return t.replica.Local(func(rd storage.Reader) error { return checkEarly(rd, name, changerOf(h), op) })
}

// checkEarly is lock.CheckChange before the change is proposed. It keeps a put from making a file that is removed
// meanwhile, unless the caller may make it.
func checkEarly(rd storage.Reader, name string, who *command.LockCaller, op any) error {
	if c, ok := op.(*command.LockPut); ok && !c.MustExist {
		c.MustExist = lock.CheckChange(rd, name, who, &command.LockCreate{Path: c.Path}) != nil
	}
	return lock.CheckChange(rd, name, who, op)
}

// authorizeBatch is authorize for a batch. It empties the changes that an untrusted caller may not make now, so that
// they hold up no readers. The machine then refuses them, and the client sends each again alone, to hear why. The guard
// has emptied the acquisitions of rows' locks.
func (s *Service) authorizeBatch(t *term, r *dcpb.LockBatchRequest) error {
	const op = "lock.batch"
	who := changerOf(r.Header)
	if r.Batch.CheckedFor = who; s.cfg.Formats.Check(dc.Format013) != nil {
		r.Batch.CheckedFor = nil
	}
	if !untrusted(r.Header) || r.Batch.CheckedFor != nil && len(r.Replacements) == 0 {
		return nil
	}
	return t.replica.Local(func(rd storage.Reader) error {
		for i, c := range r.Batch.Changes {
			if c.Put != nil && checkEarly(rd, op, who, c.Put) != nil ||
				c.Acquire != nil && checkEarly(rd, op, who, c.Acquire) != nil {
				r.Batch.Changes[i] = &command.LockChange{}
			}
		}
		return nil
	})
}

// leaveRefusal takes a replacement and the result of its check. A change that may not hold up readers goes on without,
// and is refused by its own check: if it is a repeated request, it must get its stored result.
func leaveRefusal(replacement uint64, err error) (uint64, error) {
	if errors.Is(err, dc.Denied) {
		return 0, nil
	}
	return replacement, err
}

// checkRow checks that who could open the row that a lock is on, or make it.
func (s *Service) checkRow(ctx context.Context, who dc.Principal, table uint64, key, name string) error {
	dir, row, err := s.cfg.Reach(ctx, who, table, key)
	switch {
	case err != nil:
		return err
	case row == nil && !who.May(dir, dc.MayWrite):
		return dc.Errorf(dc.Denied, "lock.acquire", name, "uid %d may not write its directory (%s)", who.UID, dir)
	case row != nil && !who.Owns(*row) && !who.May(*row, dc.MayRead) && !who.May(*row, dc.MayWrite):
		return who.Refuse("lock.acquire", name, *row, dc.MayRead)
	}
	return nil
}
