package lock

import (
	"cmp"
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/edits"
	"missingos/srv/dcpb"
	"missingos/srv/replace"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// Stat tells of a file or directory, with its value if asked for.
func (s *Service) Stat(ctx context.Context, r *dcpb.LockStatRequest) (*dcpb.LockStatReply, error) {
	const op = "lock.stat"
	if err := lock.CheckPath(op, r.Path); err != nil {
		return nil, err
	}
	s.replacements.EndAll(r.Ends)
	if !r.Stale && r.At == 0 {
		if err := s.awaitOverdue(ctx, r.Header, func() leaseUse { return leaseUseOfFiles(r.Path) }); err != nil {
			return nil, err
		}
	}
	asked := time.Now()
	key, since := replace.Key{Name: r.Path}, s.replacements.Now()
	if r.Wait {
		done, err := s.awaitWriters(ctx, r.Header, func(k replace.Key) bool { return k == key })
		if err != nil {
			return nil, err
		}
		defer done()
	}
	dirLease := s.leaseDir(r)
	var out *dcpb.LockStatReply
	err := s.lookFor(ctx, op, r, func(rd storage.Reader) error {
		// A stale file may have been replaced since it was opened.
		if untrusted(r.Header) || r.At != 0 || r.Stale && r.Value {
			if err := checkView(rd, op, rpc.Principal(r.Header), r.Path, r.At, toRead(r.Value)); err != nil {
				return err
			}
		}
		if out = stat(rd, r.Path, r.Value, r.At); out.File == nil {
			return dc.Errorf(dc.NotFound, op, r.Path, "")
		}
		if out.File.Dir {
			out.DirLeaseNs = int64(dirLease)
		}
		if r.At == 0 {
			out.Revision = lock.Totals(rd).Revision
			out.Unfinished = !r.Wait && !r.Stale && s.unfinished(r.Header, key, out.File, since)
		}
		if r.At == 0 && !r.Wait && !r.Stale {
			s.grantShort(out, r, rd, r.Path, asked)
		}
		return nil
	})
	return out, err
}

// Stats tells of many files as of one moment, until the answer is large.
func (s *Service) Stats(ctx context.Context, r *dcpb.LockStatsRequest) (*dcpb.LockStatsReply, error) {
	const op = "lock.stat"
	s.replacements.EndAll(r.Ends)
	if err := s.awaitOverdue(ctx, r.Header, func() leaseUse { return leaseUseOfFiles(r.Paths...) }); err != nil {
		return nil, err
	}
	asked := time.Now()
	out, since := &dcpb.LockStatsReply{}, s.replacements.Now()
	return out, s.viewFor(ctx, op, r, func(rd storage.Reader) error {
		revision := lock.Totals(rd).Revision
		refused := func(path string) bool {
			return untrusted(r.Header) && checkView(rd, op, rpc.Principal(r.Header), path, 0, toRead(r.Values)) != nil
		}
		for size, i := 0, 0; size < dc.MaxValueBytes && i < min(len(r.Paths), dc.MaxConvoy); i++ {
			one, path := &dcpb.LockStatReply{}, string(r.Paths[i])
			if lock.CheckPath(op, path) == nil && !refused(path) {
				one = stat(rd, path, r.Values, 0)
				one.Unfinished = s.unfinished(r.Header, replace.Key{Name: path}, one.File, since)
				s.grantShort(one, r, rd, path, asked)
				one.File = cmp.Or(one.File, &dcpb.LockFileInfo{Absent: true})
			}
			one.Revision = revision
			out.Files, size = append(out.Files, one), size+len(one.File.GetValue())
		}
		return nil
	})
}

// stat reads a file as of a revision, or for 0 as it is, with its lock. The reply has no file if there is none.
func stat(rd storage.Reader, path string, value bool, at uint64) *dcpb.LockStatReply {
	out := &dcpb.LockStatReply{Revision: at}
	var f *command.LockFile
	if at != 0 {
		f = lock.At(rd, path, dc.Revision(at))
	} else {
		f = lock.Stat(rd, path)
	}
	switch {
	case f == nil:
		return out
	case !value:
		f.Value = nil
	case at == 0 && !f.Dir:
		f.Value = lock.Value(rd, path)
	}
	if out.File = fileInfo(f); at == 0 {
		out.File.Edits = []byte(edits.Log(f.Edits).Head())
		if q := lock.Queue(rd, path); q != nil && q.Holders > 0 {
			out.Fence, out.Shared = q.Fence, !q.Exclusive
		}
	}
	return out
}

// List gives a page of a directory.
func (s *Service) List(ctx context.Context, r *dcpb.LockListRequest) (*dcpb.LockListReply, error) {
	const op = "lock.list"
	if err := lock.CheckPath(op, r.Path); err != nil {
		return nil, err
	}
	limit := int(r.Limit)
	if limit <= 0 || limit > dc.MaxScanPage {
		limit = dc.MaxScanPage
	}
	if !r.Stale && r.At == 0 {
		if err := s.awaitOverdue(ctx, r.Header, func() leaseUse { return leaseUseOfDir(r.Path) }); err != nil {
			return nil, err
		}
	}
	out := &dcpb.LockListReply{}
	return out, s.look(ctx, op, r.Header, r.At, r.Stale, func(rd storage.Reader) error {
		find, list := lock.Stat, lock.List
		if r.At != 0 || untrusted(r.Header) {
			if err := checkView(rd, op, rpc.Principal(r.Header), r.Path, r.At, dc.MayRead); err != nil {
				return err
			}
		}
		if at := dc.Revision(r.At); at != 0 {
			find = func(rd storage.Reader, path string) *command.LockFile { return lock.At(rd, path, at) }
			list = func(rd storage.Reader, dir, after string, limit int) []*command.LockFile {
				return lock.ListAt(rd, dir, after, limit, at)
			}
		}
		switch f := find(rd, r.Path); {
		case f == nil:
			return dc.Errorf(dc.NotFound, op, r.Path, "")
		case !f.Dir:
			return dc.Errorf(dc.NotDir, op, r.Path, "")
		}
		for _, f := range list(rd, r.Path, r.After, limit) {
			out.Files = append(out.Files, fileInfo(f))
		}
		return nil
	})
}

// Create makes a file or directory.
func (s *Service) Create(ctx context.Context, r *dcpb.LockCreateRequest) (*dcpb.LockChangeReply, error) {
	replacement, err := leaveRefusal(r.Replacement, s.checkStep(r.Header, r.Path, r.Replacement))
	if err != nil {
		return nil, err
	}
	p := rpc.Principal(r.Header)
	return s.change(ctx, "lock.create", r.Header, &command.LockCreate{
		Path: r.Path, Dir: r.Dir, Exclusive: r.Exclusive, Mode: r.Mode, Uid: p.UID, Gid: p.GID, Session: r.Session, Owner: r.Owner,
	}, replacement)
}

// Put replaces or extends a value.
func (s *Service) Put(ctx context.Context, r *dcpb.LockPutRequest) (*dcpb.LockChangeReply, error) {
	if err := s.checkSize(ctx, r); err != nil {
		return nil, err
	}
	replacement, err := leaveRefusal(r.Replacement, s.checkStep(r.Header, r.Path, r.Replacement))
	if err != nil {
		return nil, err
	}
	p := rpc.Principal(r.Header)
	return s.change(ctx, "lock.put", r.Header, &command.LockPut{
		Path: r.Path, Value: r.Value, Append: r.Append, MustExist: r.MustExist, IfVersion: r.IfVersion, IfCreated: r.IfCreated,
		Guard: lockGuard(r.Guard), Mode: r.Mode, Uid: p.UID, Gid: p.GID,
		PatchOffset: r.PatchOffset, PatchLength: r.PatchLength, Resize: r.Resize,
		KeepNewer: r.KeepNewer, OldSize: r.OldSize,
	}, replacement)
}

func lockGuard(g *dcpb.LockGuard) *command.LockGuard {
	if g == nil {
		return nil
	}
	return &command.LockGuard{Path: g.Path, Session: g.Session, Owner: g.Owner}
}

// Remove removes a file or an empty directory.
func (s *Service) Remove(ctx context.Context, r *dcpb.LockRemoveRequest) (*dcpb.LockChangeReply, error) {
	return s.change(ctx, "lock.remove", r.Header,
		&command.LockRemove{Path: r.Path, Dir: r.Dir, IfVersion: r.IfVersion, Guard: lockGuard(r.Guard)}, r.Replacement)
}

// Rename moves a file or directory, replacing a file unless told not to.
func (s *Service) Rename(ctx context.Context, r *dcpb.LockRenameRequest) (*dcpb.LockChangeReply, error) {
	return s.change(ctx, "lock.rename", r.Header, &command.LockRename{From: r.From, To: r.To, NoReplace: r.NoReplace})
}

// SetAttr changes attributes.
func (s *Service) SetAttr(ctx context.Context, r *dcpb.LockSetAttrRequest) (*dcpb.LockChangeReply, error) {
	c := &command.LockSetAttr{
		Path: r.Path, Mode: r.Mode, Uid: r.Uid, Gid: r.Gid, Ephemeral: r.Ephemeral, MtimeMs: r.MtimeMs,
	}
	if r.Ephemeral != nil {
		if err := s.checkOwner(ctx, r.Header, c); err != nil {
			return nil, err
		}
	}
	return s.change(ctx, "lock.setattr", r.Header, c)
}

// Txn runs if/then/else over paths.
func (s *Service) Txn(ctx context.Context, r *dcpb.LockTxnRequest) (*dcpb.LockTxnReply, error) {
	t, p, err := s.admit("lock.txn", r.Header)
	if err != nil {
		return nil, err
	}
	c := s.txnCommand(p, r)
	if err := t.awaitOverdue(ctx, func() leaseUse { return leaseUseOfTxns(c) }); err != nil {
		return nil, err
	}
	res, err := s.txn(ctx, t, rpc.RequestID(r.Header), p, c)
	if err != nil {
		return nil, err
	}
	return txnReply(res), nil
}

func operations(in []*dcpb.LockTxnOperation) []*command.LockTxnOp {
	out := make([]*command.LockTxnOp, 0, len(in))
	for _, o := range in {
		out = append(out, &command.LockTxnOp{Kind: command.LockTxnOp_Kind(o.Kind), Path: o.Path, Value: o.Value, Limit: o.Limit, After: o.After})
	}
	return out
}

// Totals tells of the store as a whole.
func (s *Service) Totals(ctx context.Context, r *dcpb.LockTotalsRequest) (*dcpb.LockTotalsReply, error) {
	out := &dcpb.LockTotalsReply{}
	return out, s.view(ctx, "lock.stat", r.Header, func(rd storage.Reader) error {
		st := lock.Totals(rd)
		out.Revision, out.Compacted, out.LockDelayMs = st.Revision, st.Compacted, st.LockDelayMs
		out.Files, out.Bytes, out.HistoryBytes = st.Files, st.Bytes, st.HistoryBytes
		out.HistoryAgeMs, out.MaxHistoryBytes, out.MaxHistoryRevisions = st.HistoryAgeMs, maxBytes(st), maxRevisions(st)
		if st.PastFrom > 0 {
			out.PastFrom = max(st.Compacted, st.PastFrom-1)
		}
		return nil
	})
}

// Compact forgets history up to a revision. The reply's More asks the caller to send it again, under another request id.
func (s *Service) Compact(ctx context.Context, r *dcpb.LockCompactRequest) (*dcpb.LockChangeReply, error) {
	if err := s.rootOnly("lock.compact", r.Header); err != nil {
		return nil, err
	}
	return s.change(ctx, "lock.compact", r.Header, &command.LockCompact{Through: r.Through})
}

// Settings changes settings of the store.
func (s *Service) Settings(ctx context.Context, r *dcpb.LockSettingsRequest) (*dcpb.LockChangeReply, error) {
	if err := s.rootOnly("lock.ctl", r.Header); err != nil {
		return nil, err
	}
	out, err := s.change(ctx, "lock.ctl", r.Header, &command.LockSettings{
		LockDelayMs: r.LockDelayMs, HistoryAgeMs: r.HistoryAgeMs, HistoryBytes: r.HistoryBytes, HistoryRevisions: r.HistoryRevisions,
	})
	if t := s.leaders.Of(dc.GroupID(r.Header.GetGroup())); err == nil && t != nil {
		t.mu.Lock()
		t.crowded = true // perhaps now
		t.mu.Unlock()
		chans.Wake(t.woken)
	}
	return out, err
}

func fileInfo(f *command.LockFile) *dcpb.LockFileInfo {
	return &dcpb.LockFileInfo{
		Path: f.Path, Dir: f.Dir, Created: f.Created, Version: f.Version, Size: f.Size, Mode: f.Mode, Uid: f.Uid, Gid: f.Gid,
		MtimeMs: f.MtimeMs, Ephemeral: f.Ephemeral, Value: f.Value, Absent: f.Absent, Entries: f.Entries, Denied: f.Denied,
		Key: f.Writes > 0,
	}
}

func holdInfo(h *command.LockHold) *dcpb.LockHoldInfo {
	return &dcpb.LockHoldInfo{
		Path: h.Path, Session: h.Session, Owner: h.Owner, Exclusive: h.Exclusive, Fence: h.Fence, SinceMs: h.SinceMs,
		Node: h.Node, Pid: h.Pid, Command: h.Command,
	}
}
