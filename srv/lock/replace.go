package lock

import (
	"context"
	"path"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/gate"
	"missingos/srv/replace"
	"missingos/srv/rpc"
	"missingos/srv/shortlease"
	"missingos/storage/command"
)

// Replace ends a replacement, or records a step of one that has nothing to commit yet.
func (s *Service) Replace(ctx context.Context, r *dcpb.LockReplaceRequest) (*dcpb.LockChangeReply, error) {
	t, who, err := s.admit("lock.put", r.Header)
	if err != nil {
		return nil, err
	}
	s.replacements.EndAll(r.Ends)
	if r.End {
		s.replacements.End(replace.Key{Name: r.Path}, r.Replacement)
		return &dcpb.LockChangeReply{}, nil
	}
	if err := s.checkStep(r.Header, r.Path, r.Replacement); err != nil {
		return nil, err
	}
	return &dcpb.LockChangeReply{}, t.gate.Announce(ctx, &gate.Command{
		ID: rpc.RequestID(r.Header), Node: who.Node, Values: []shortlease.Key{{Name: r.Path}},
		Writes: []gate.Write{{Key: replace.Key{Name: r.Path}, Replacement: r.Replacement}},
	})
}

// checkStep refuses a step of a replacement unless the caller may write the file, since a step holds up its readers.
func (s *Service) checkStep(h *dcpb.Header, path string, replacement uint64) error {
	if replacement == 0 || !untrusted(h) {
		return nil
	}
	t, _, err := s.admit("lock.put", h)
	if err != nil {
		return err
	}
	return t.checkChange("lock.put", h, &command.LockPut{Path: path})
}

// awaitWriters admits a read, and waits for the replacements of some files.
func (s *Service) awaitWriters(
	ctx context.Context, h *dcpb.Header, keys func(replace.Key) bool,
) (done func(), err error) {
	t, _, err := s.admit("lock.stat", h)
	if err != nil {
		return nil, err
	}
	return s.replacements.AwaitWriters(ctx, t.replica.Group(), keys)
}

// unfinished reports whether a file that the leader has just read may be part of a replacement. f may be nil.
func (s *Service) unfinished(h *dcpb.Header, key replace.Key, f *dcpb.LockFileInfo, since replace.Mark) bool {
	return s.replacements.MayBePartial(dc.GroupID(h.GetGroup()), key, f.GetMtimeMs(), since)
}

func readByTxns(txns []*command.LockTxn) func(replace.Key) bool {
	var conditions []*command.LockCondition
	var ops []*command.LockTxnOp
	for _, c := range txns {
		conditions = append(conditions, c.GetConditions()...)
		ops = append(append(ops, c.GetThen()...), c.GetOtherwise()...)
	}
	return func(k replace.Key) bool {
		return slices.ContainsFunc(conditions, func(c *command.LockCondition) bool { return c.Path == k.Name }) ||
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
	if err := s.cfg.Formats.Check(dc.Format012); err != nil {
		return dc.Errorf(dc.Unavailable, "lock.acquire", "", "%v", err)
	}
	return nil
}
