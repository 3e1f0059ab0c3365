package lock

import (
	"cmp"
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/replace"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// Keep-alives and locks share the log with key spaces, and a linearizable read waits for what is committed. So only a
// few commands of key spaces, each of bounded work, are proposed at a time. The others wait outside the log.
const (
	keyCommandSlots = 32
	heavyKeySlots   = 12 // taken by a command that scans a range or has more than dc.MaxBatchBytes
	keyScans        = 4  // reads of ranges at a time, which bounds their memory and processor time
)

const opKeys = "lock.keys"

// Keys runs calls to a key space in order, in one command or on one linearizable view. It may run only the first ones.
// The modes are checked for every caller, since no kernel has seen these calls.
func (s *Service) Keys(ctx context.Context, r *dcpb.LockKeysRequest) (*dcpb.LockKeysReply, error) {
	t, p, err := s.admit(opKeys, r.Header)
	if err != nil {
		return nil, err
	}
	if err := s.cfg.Formats.Check(dc.Format013); err != nil { // the client has seen the gate open, and tries again
		return nil, dc.Errorf(dc.Unavailable, opKeys, "", "%v", err)
	}
	if n := len(r.Calls); n == 0 || n > dc.MaxConvoy {
		return nil, dc.Errorf(dc.Invalid, opKeys, "", "a batch must have 1 to %d calls (MaxConvoy)", dc.MaxConvoy)
	}
	if err := lock.CheckPath(opKeys, r.Dir); err != nil {
		return nil, err
	}
	c := &command.KeyCalls{Dir: r.Dir, Uid: p.UID, Gid: p.GID, Groups: p.Groups}
	c.Calls = refuseKeyCalls(r.Calls, func(call *command.KeyCall) error {
		if call.Prepare {
			return s.rootOnly(opKeys, r.Header)
		}
		for o := range call.Op.All() {
			if d := o.RequestDeleteRange; d.GetPartial() || d.GetMaxModRevision() != 0 {
				return cmp.Or(s.cfg.Formats.Check(dc.Format014), call.Check())
			}
		}
		return call.Check()
	})
	if err := t.awaitOverdue(ctx, func() leaseUse { return leaseUseOfCalls(c) }); err != nil {
		return nil, err
	}
	reply := &dcpb.LockKeysReply{}
	if r.ReadOnly {
		reply.Outcomes, err = s.readKeys(ctx, t, c)
	} else {
		reply.Outcomes, err = t.writeKeys(ctx, rpc.RequestID(r.Header), c)
	}
	return reply, err
}

// refuseKeyCalls replaces the calls that check refuses by their refusals. Those go through the log like the others, so
// a retry gets the first attempt's outcomes.
func refuseKeyCalls(calls []*command.KeyCall, check func(*command.KeyCall) error) []*command.KeyCall {
	calls = slices.Clone(calls)
	for i, call := range calls {
		if err := check(call); err != nil {
			calls[i] = &command.KeyCall{Refusal: command.NewRefusal(err)}
		}
	}
	return calls
}

func (s *Service) readKeys(ctx context.Context, t *term, c *command.KeyCalls) (out []*command.KeyOutcome, err error) {
	done, err := s.replacements.AwaitWriters(ctx, t.replica.Group(), readByKeyCalls(c))
	if err != nil {
		return nil, err
	}
	defer done()
	err = t.viewKeys(ctx, c, func(rd storage.Reader) error {
		out = lock.ReadKeys(rd, c)
		return nil
	})
	return out, err
}

func (t *term) viewKeys(ctx context.Context, c *command.KeyCalls, fn func(storage.Reader) error) error {
	if slices.ContainsFunc(c.Calls, (*command.KeyCall).Scans) {
		if err := t.keyScans.Acquire(ctx, 1); err != nil {
			return err
		}
		defer t.keyScans.Release(1)
	}
	return t.replica.View(ctx, fn)
}

func (t *term) writeKeys(ctx context.Context, id dc.RequestID, c *command.KeyCalls) ([]*command.KeyOutcome, error) {
	slots := int64(1)
	if c.SizeVT() > dc.MaxBatchBytes || slices.ContainsFunc(c.Calls, (*command.KeyCall).Scans) {
		slots = heavyKeySlots
	}
	res, err := t.proposeKeys(ctx, id, lock.Command(c), slots)
	if err != nil {
		return nil, err
	}
	for i, o := range res.Keys {
		ranges := lock.DeferredRanges(o.Response)
		if len(ranges) == 0 {
			continue
		}
		var refusal error
		if err := t.viewKeys(ctx, c, func(rd storage.Reader) error {
			refusal = lock.ReadDeferred(rd, c, ranges)
			return nil
		}); err != nil {
			return nil, dc.Errorf(dc.Unavailable, opKeys, c.Dir, "%v", err) // a retry gets the stored result
		}
		if refusal != nil { // its kind would say that nothing was done
			res.Keys[i] = &command.KeyOutcome{Refusal: command.NewRefusal(dc.Errorf(dc.Unavailable, opKeys, c.Dir,
				"the transaction was applied, but its read of an earlier revision failed: %v", refusal))}
		}
	}
	return res.Keys, nil
}

// checkSize keeps a value that is too large for its file out of the log.
func (s *Service) checkSize(ctx context.Context, r *dcpb.LockPutRequest) error {
	const op = "lock.put"
	if len(r.Value) <= dc.MaxLockBytes {
		return nil
	}
	if err := lock.CheckPath(op, r.Path); err != nil {
		return err
	}
	return s.view(ctx, op, r.Header, func(rd storage.Reader) error {
		dir, _ := lock.KeyOfPath(r.Path)
		return dc.CheckLockSize(op, r.Path, int64(len(r.Value)), lock.Stat(rd, dir).GetKeySpace())
	})
}

func (f *footprint) addKeyCalls(c *command.KeyCalls) {
	for _, call := range c.Calls {
		if call.Prepare {
			f.addFileOrDir(c.Dir)
		}
		for a := range call.Op.Accesses() {
			if a.Read && f.Reads == nil {
				f.Reads = readByKeyCalls(c)
			}
			if a.Write && len(a.End) > 0 {
				f.addFile(c.Dir)
			} else if a.Write {
				f.addFile(lock.KeyPath(c.Dir, a.Key))
			}
		}
	}
}

// readByKeyCalls selects the keys that c reads, so that it does not see one half written through the mount.
func readByKeyCalls(c *command.KeyCalls) func(replace.Key) bool {
	return func(file replace.Key) bool {
		dir, key := lock.KeyOfPath(file.Name)
		return dir == c.Dir && slices.ContainsFunc(c.Calls, func(call *command.KeyCall) bool {
			for a := range call.Op.Accesses() {
				if a.Read && command.KeyInRange(key, a.Key, a.End) {
					return true
				}
			}
			return false
		})
	}
}

// checkKeys judges the policy, for both branches of a transaction. The policy is not part of the state in which a range
// finds its keys, so a range takes the right to the whole key space.
func (s *Service) checkKeys(_ context.Context, c *guard.Call, r *dcpb.LockKeysRequest) error {
	allow := func(verb dc.Verb, a command.KeyAccess) error {
		if len(a.End) > 0 {
			return s.allowBelow(c, verb, r.Dir)
		}
		return s.allow(c, verb, lock.KeyPath(r.Dir, a.Key))
	}
	r.Calls = refuseKeyCalls(r.Calls, func(call *command.KeyCall) (err error) {
		if call.Compact != nil {
			err = s.allowBelow(c, dc.VerbWrite, r.Dir)
		}
		for a := range call.Op.Accesses() {
			if err == nil && a.Read {
				err = allow(dc.VerbRead, a)
			}
			if err == nil && a.Write {
				err = allow(dc.VerbWrite, a)
			}
		}
		return err
	})
	return nil
}

// proposeKeys proposes a command about keys once it has that many of the slots for those.
func (t *term) proposeKeys(
	ctx context.Context, id dc.RequestID, cmd *command.LockCommand, slots int64,
) (*command.LockResult, error) {
	f := footprintOf(cmd)
	f.Queue = func(ctx context.Context) (func(), error) {
		if err := t.keyCommands.Acquire(ctx, slots); err != nil {
			return nil, dc.Errorf(dc.KindOf(err), opKeys, "", "too many changes of keys are under way: %w", err)
		}
		return func() { t.keyCommands.Release(slots) }, nil
	}
	return t.propose(ctx, id, cmd, f)
}

// proposeLease proposes the grant or the end of a lease. The end of one with many keys counts as heavy.
func (t *term) proposeLease(ctx context.Context, id dc.RequestID, cmd *command.LockCommand, lease int64) (
	*command.LockResult, error,
) {
	const manyKeys = 100
	slots := int64(1)
	_ = t.replica.Local(func(rd storage.Reader) error { // the proposal fails for the same reason
		if l := lock.Lease(rd, lease); l.GetKeys() > manyKeys || l.GetBytes() > dc.MaxBatchBytes {
			slots = heavyKeySlots
		}
		return nil
	})
	return t.proposeKeys(ctx, id, cmd, slots)
}
