package lock

import (
	"context"
	"path"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/replace"
	"missingos/srv/rpc"
	"missingos/srv/shortlease"
	"missingos/storage/command"
)

// Replace ends a replacement, or records a step of one that has nothing to commit yet.
func (s *Service) Replace(ctx context.Context, r *dcpb.LockReplaceRequest) (*dcpb.LockChangeReply, error) {
	if _, _, err := s.admit("lock.put", r.Header); err != nil {
		return nil, err
	}
	s.replacements.EndAll(r.Ends)
	if r.End {
		s.replacements.End(replace.Key{Name: r.Path}, r.Replacement)
		return &dcpb.LockChangeReply{}, nil
	}
	done, err := s.step(ctx, r.Header, r.Path, r.Replacement)
	if err != nil {
		return nil, err
	}
	s.replacements.Truncates(replace.Key{Name: r.Path}, r.Replacement, rpc.Principal(r.Header).Node)
	key := shortlease.Key{Name: r.Path}
	s.shortLeases.Await(dc.GroupID(r.Header.GetGroup()), rpc.RequestID(r.Header), key)
	done()
	return &dcpb.LockChangeReply{}, nil
}

// step is the tracker's Step. Only who may write a file can hold up its readers.
func (s *Service) step(ctx context.Context, h *dcpb.Header, path string, id uint64) (done func(), err error) {
	if id != 0 && untrusted(h) {
		t, _, err := s.admit("lock.put", h)
		if err == nil {
			err = t.checkChange("lock.put", h, &command.LockPut{Path: path})
		}
		if err != nil {
			return nil, err
		}
	}
	return s.replacements.Step(ctx, replace.Key{Name: path}, id)
}

// awaitWriters is the tracker's Read, once writers have had time to find a new leader.
func (s *Service) awaitWriters(
	ctx context.Context, h *dcpb.Header, keys func(replace.Key) bool,
) (done func(), err error) {
	t, _, err := s.admit("lock.stat", h)
	if err == nil {
		err = s.handovers.Leading(t.replica.Group()).Wait(ctx)
	}
	if err != nil {
		return nil, err
	}
	return s.replacements.Read(ctx, keys)
}

// unfinished reports whether a file that the leader has just read may be part of a replacement. f may be nil.
func (s *Service) unfinished(h *dcpb.Header, key replace.Key, f *dcpb.LockFileInfo, since replace.Mark) bool {
	return s.replacements.Unfinished(key, since) ||
		s.handovers.Leading(dc.GroupID(h.GetGroup())).Unfinished(f.GetMtimeMs())
}

// stepAll records the replacements of a batch. A put that would have to wait is blanked, so that the machine
// refuses it and its client sends it again alone.
func (s *Service) stepAll(r *dcpb.LockBatchRequest) (done func()) {
	changes := r.Batch.Changes
	node := rpc.Principal(r.Header).Node
	for i, c := range changes {
		if c.Put.GetAppend() && s.replacements.Truncating(replace.Key{Name: c.Put.Path}, node) {
			changes[i] = &command.LockChange{}
		}
	}
	var steps []func()
	for i, id := range r.Replacements[:min(len(r.Replacements), len(changes))] {
		if done, ok := s.replacements.TryStep(replace.Key{Name: changes[i].Put.GetPath()}, id); ok {
			steps = append(steps, done)
		} else {
			changes[i] = &command.LockChange{}
		}
	}
	return func() {
		for _, done := range steps {
			done()
		}
	}
}

func readByTxn(c *command.LockTxn) func(replace.Key) bool {
	ops := slices.Concat(c.Then, c.Otherwise)
	return func(k replace.Key) bool {
		return slices.ContainsFunc(c.Conditions, func(c *command.LockCondition) bool { return c.Path == k.Name }) ||
			slices.ContainsFunc(ops, func(o *command.LockTxnOp) bool {
				return o.Path == k.Name || o.Kind == command.LockTxnOp_KIND_LIST && path.Clean(o.Path) == path.Dir(k.Name)
			})
	}
}

// checkRowLock refuses the locks of rows while a replica would refuse them. The client has seen the gate open, so
// this node is about to, and the client tries again.
func (s *Service) checkRowLock(names ...string) error {
	if !slices.ContainsFunc(names, dc.IsRowLock) {
		return nil
	}
	if err := s.format012.Check(); err != nil {
		return dc.Errorf(dc.Unavailable, "lock.acquire", "", "%v", err)
	}
	return nil
}
