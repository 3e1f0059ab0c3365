package kv

import (
	"cmp"
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/edits"
	"missingos/srv/dcpb"
	"missingos/srv/replace"
	"missingos/srv/rpc"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// Get reads a row or directory, with its value if asked for.
func (s *Service) Get(ctx context.Context, r *dcpb.KVGetRequest) (*dcpb.KVGetReply, error) {
	const op = "kv.get"
	s.replacements.EndAll(r.Ends)
	asked := time.Now()
	perm, err := s.tablePerm(ctx, r.Header, r.Table, r.TablePerm)
	if err != nil {
		return nil, err
	}
	g := dc.GroupID(r.Header.GetGroup())
	reply, key, since := &dcpb.KVGetReply{}, rowKey(r.Table, r.Key), s.replacements.Now()
	if r.Wait {
		done, err := s.awaitWriters(ctx, r.Header, func(k replace.Key) bool { return k == key })
		if err != nil {
			return nil, err
		}
		defer done()
	}
	return reply, s.viewKey(ctx, op, r, func(rd kv.Rows, t *kv.Table) error {
		var row *command.KVRow
		then, err := kv.At(rd, op, r.Table, r.At)
		if err == nil {
			row, err = kv.Row(then, r.Table, r.Key), dc.Errorf(dc.NotFound, op, string(r.Key), "")
		} else if dc.KindOf(err) == dc.Stale && t.Record.Versions > 1 {
			row, then = kv.VersionAt(rd, r.Table, r.Key, r.At), rd
		} else {
			return err
		}
		var denied error
		viewer := viewerOf(op, r.Header, rd, r.Table, perm)
		if r.At == 0 {
			denied = viewer.CheckNow(r.Key, row, toRead(r.Value))
		} else {
			denied = viewer.CheckPast(then, r.Key, row, toRead(r.Value))
		}
		if row == nil || denied != nil {
			return cmp.Or(denied, err)
		}
		reply.Unfinished = !r.Wait && r.At == 0 && s.replacements.MayBePartial(g, key, row.MtimeMs, since)
		if describe(reply, then, r.Table, r.Key, row); r.Value {
			reply.Value = row.Value
		}
		if r.At == 0 && !r.Wait {
			s.grantShort(reply, r, viewer, r.Key, row, asked)
		}
		return nil
	})
}

// describe puts what stat shows of a row or directory into a reply.
func describe(reply *dcpb.KVGetReply, rd kv.Rows, table uint64, key []byte, row *command.KVRow) {
	reply.Row = rowInfo(nil, row)
	reply.Row.Edits = []byte(edits.Log(row.Edits).Head())
	if !row.Dir || reply.Row.Created != 0 {
		return
	}
	if perm, found := kv.Inherited(rd, table, key); found {
		reply.Inherited = &command.KVOwner{Uid: perm.UID, Gid: perm.GID, Mode: perm.Mode}
	}
}

// viewKey is view for a request about one key.
func (s *Service) viewKey(ctx context.Context, op string, r *dcpb.KVGetRequest, fn func(kv.Rows, *kv.Table) error) error {
	if err := kv.CheckKey(op, r.Key); err != nil {
		return err
	}
	g := dc.GroupID(r.Header.GetGroup())
	s.note(g, r.Table, r.Key)
	release, err := s.awaitRows(ctx, g, func() rowSet { return rowsOf(r.Table, r.Key) })
	if err != nil {
		return err
	}
	defer release()
	return s.viewFor(ctx, op, r, [][]byte{r.Key}, func(rd kv.Rows, t *kv.Table) error {
		if err := t.Readable(op, r.Key); err != nil {
			return err
		}
		return fn(rd, t)
	})
}

// Gets reads rows as of one moment, until the answer is large.
func (s *Service) Gets(ctx context.Context, r *dcpb.KVGetsRequest) (*dcpb.KVGetsReply, error) {
	const op = "kv.get"
	s.replacements.EndAll(r.Ends)
	asked := time.Now()
	perm, err := s.tablePerm(ctx, r.Header, r.Table, r.TablePerm)
	if err != nil {
		return nil, err
	}
	reply, g, since := &dcpb.KVGetsReply{}, dc.GroupID(r.Header.GetGroup()), s.replacements.Now()
	s.note(g, r.Table, r.Keys...)
	return reply, s.viewGets(ctx, r, func(rd kv.Rows, t *kv.Table) error {
		reply.Commits = t.Record.Commits
		viewer := viewerOf(op, r.Header, rd, r.Table, perm)
		for size, i := 0, 0; size < dc.MaxValueBytes && i < min(len(r.Keys), dc.MaxConvoy); i++ {
			one := &dcpb.KVGetReply{}
			if reply.Rows = append(reply.Rows, one); kv.CheckKey(op, r.Keys[i]) != nil || t.Readable(op, r.Keys[i]) != nil {
				continue
			}
			row := kv.Row(rd, r.Table, r.Keys[i])
			if viewer.CheckNow(r.Keys[i], row, toRead(r.Values)) != nil {
				continue
			}
			if one.Absent = row == nil; row != nil {
				describe(one, rd, r.Table, r.Keys[i], row)
				if !r.Settled {
					one.Unfinished = s.replacements.MayBePartial(g, rowKey(r.Table, r.Keys[i]), row.MtimeMs, since)
					s.grantShort(one, r, viewer, r.Keys[i], row, asked)
				}
			}
			if r.Values {
				one.Value = row.GetValue()
			}
			size += len(one.Value)
		}
		return nil
	})
}

// Versions tells at which revisions the values of a row that are kept can be read.
func (s *Service) Versions(ctx context.Context, r *dcpb.KVGetRequest) (*dcpb.KVVersionsReply, error) {
	const op = "kv.versions"
	perm, err := s.tablePerm(ctx, r.Header, r.Table, r.TablePerm)
	if err != nil {
		return nil, err
	}
	reply := &dcpb.KVVersionsReply{}
	return reply, s.viewKey(ctx, op, r, func(rd kv.Rows, _ *kv.Table) error {
		if err := viewerOf(op, r.Header, rd, r.Table, perm).CheckNow(r.Key, nil, 0); err != nil {
			return err
		}
		reply.Revisions = kv.Versions(rd, r.Table, r.Key)
		return nil
	})
}

// List gives a page of a directory.
func (s *Service) List(ctx context.Context, r *dcpb.KVListRequest) (*dcpb.KVListReply, error) {
	limit := int(r.Limit)
	if limit <= 0 || limit > dc.MaxScanPage {
		limit = dc.MaxScanPage
	}
	perm, err := s.tablePerm(ctx, r.Header, r.Table, r.TablePerm)
	if err != nil {
		return nil, err
	}
	reply := &dcpb.KVListReply{}
	return reply, s.viewListed(ctx, r, func(rd kv.Rows, t *kv.Table) error {
		reply.Commits = t.Record.Commits
		rd, err := listed(rd, t, r, perm)
		if err != nil {
			return err
		}
		for _, e := range kv.List(rd, r.Table, r.Dir, r.After, limit) {
			reply.Rows = append(reply.Rows, rowInfo(e.Key, e.Row))
		}
		return nil
	})
}

// listed gives the rows that a listing is of.
func listed(rd kv.Rows, t *kv.Table, r *dcpb.KVListRequest, perm *command.KVOwner) (kv.Rows, error) {
	const op = "kv.list"
	viewer := viewerOf(op, r.Header, rd, r.Table, perm)
	rd, past := kv.At(rd, op, r.Table, r.At)
	if len(r.Dir) == 0 {
		part, err := partOf(t, op, r.Spans)
		if err = cmp.Or(err, past, viewer.CheckPast(rd, nil, nil, dc.MayRead)); err != nil {
			return nil, err
		}
		return part.Of(rd), nil
	}
	if err := cmp.Or(kv.CheckKey(op, r.Dir), t.Readable(op, r.Dir), past); err != nil {
		return nil, err
	}
	d := kv.Row(rd, r.Table, r.Dir)
	switch denied := viewer.CheckPast(rd, r.Dir, d, dc.MayRead); {
	case denied != nil:
		return nil, denied
	case d == nil:
		return nil, dc.Errorf(dc.NotFound, op, string(r.Dir), "")
	case !d.Dir:
		return nil, dc.Errorf(dc.NotDir, op, string(r.Dir), "")
	}
	return rd, nil
}

// Put changes a value.
func (s *Service) Put(ctx context.Context, r *dcpb.KVPutRequest) (*dcpb.KVChangeReply, error) {
	c := &command.KVPut{
		Table: r.Table, Key: r.Key, How: command.KVHow(r.How), Data: r.Data, Offset: r.Offset, Exclusive: r.Exclusive,
		MustExist: r.MustExist, IfCreated: r.IfCreated, Owner: owner(rpc.Principal(r.Header), r.Mode),
		IfRevision: r.IfRevision, Undo: r.Undo && r.IfRevision != 0,
		Temporary: r.Temporary, Reserve: r.Reserve, Release: r.Release, KeepNewer: r.KeepNewer,
	}
	if err := cmp.Or(checkPut(c), s.checkCondition(c.IfRevision)); err != nil {
		return nil, err
	}
	s.limitToFormat(c)
	replacement, err := leaveRefusal(s.allowedStep(ctx, r.Header, c, r.Replacement))
	if err != nil {
		return nil, err
	}
	if c.Caller, err = s.changerOf(ctx, r.Header, r.Table, r.TablePerm); err != nil {
		return nil, err
	}
	return s.change(ctx, "kv.put", r.Header, c, replacement)
}

// limitToFormat clears what a replica of 0.12 would ignore. A client may see the gate open a moment before this node.
func (s *Service) limitToFormat(c *command.KVPut) {
	if s.cfg.Formats.Check(dc.Format013) != nil {
		c.Temporary, c.Reserve, c.Release = false, false, false
	}
}

func checkPut(c *command.KVPut) error {
	if _, ok := command.KVHow_name[int32(c.How)]; !ok {
		return dc.Errorf(dc.Invalid, "kv.put", string(c.Key), "this node does not support puts of kind %d", c.How)
	}
	return kv.CheckValue("kv.put", c.Key, max(uint64(len(c.Data)), c.Offset))
}

// Puts does many puts in one command. Each is the caller's, or is refused with all the others.
func (s *Service) Puts(ctx context.Context, r *dcpb.KVPutsRequest) (*command.KVResult, error) {
	const op = "kv.put"
	if n := len(r.Puts.GetPuts()); n == 0 || n > dc.MaxConvoy {
		return nil, dc.Errorf(dc.Invalid, op, "", "a batch must have 1 to %d puts (MaxConvoy)", dc.MaxConvoy)
	}
	p := rpc.Principal(r.Header)
	for _, c := range r.Puts.Puts {
		if c.Owner.GetUid() != p.UID || c.Owner.GetGid() != p.GID || c.Owner.GetMode()&^0o7777 != 0 {
			return nil, dc.Errorf(dc.Invalid, op, "", "a new row must have the caller as its owner, and a valid mode")
		}
		if err := cmp.Or(checkPut(c), s.checkCondition(c.IfRevision)); err != nil {
			return nil, err
		}
		s.limitToFormat(c)
	}
	who, err := s.changerOf(ctx, r.Header, r.Puts.Table, r.TablePerm)
	if err != nil {
		return nil, err
	}
	r.Puts.Caller = who
	if err := s.blankRefused(ctx, r); err != nil {
		return nil, err
	}
	return s.request(ctx, op, r.Header, r.Puts, r.Replacements...)
}

// Remove removes a row or an empty directory.
func (s *Service) Remove(ctx context.Context, r *dcpb.KVRemoveRequest) (*dcpb.KVChangeReply, error) {
	if err := cmp.Or(kv.CheckKey("kv.remove", r.Key), s.checkCondition(r.IfRevision)); err != nil {
		return nil, err
	}
	who, err := s.changerOf(ctx, r.Header, r.Table, r.TablePerm)
	if err != nil {
		return nil, err
	}
	c := &command.KVRemove{Table: r.Table, Key: r.Key, Dir: r.Dir, IfRevision: r.IfRevision, Caller: who}
	c.Remover = s.removerOf(r.Header, r.Table, r.Remover)
	reply, err := s.change(ctx, "kv.remove", r.Header, c)
	if c.Remover != 0 && dc.KindOf(err) == dc.NoSpace { // on a full disk, removing must free space
		c.Remover = 0
		return s.change(ctx, "kv.remove", r.Header, c)
	}
	return reply, err
}

// Mkdir makes a directory of a table.
func (s *Service) Mkdir(ctx context.Context, r *dcpb.KVMkdirRequest) (*dcpb.KVChangeReply, error) {
	who, err := s.changerOf(ctx, r.Header, r.Table, r.TablePerm)
	if err != nil {
		return nil, err
	}
	c := &command.KVMkdir{Table: r.Table, Key: r.Key, Owner: owner(rpc.Principal(r.Header), r.Mode), Caller: who}
	return s.change(ctx, "kv.mkdir", r.Header, c)
}

// Rename moves a row.
func (s *Service) Rename(ctx context.Context, r *dcpb.KVRenameRequest) (*dcpb.KVChangeReply, error) {
	who, err := s.changerOf(ctx, r.Header, r.Table, r.TablePerm)
	if err != nil {
		return nil, err
	}
	c := &command.KVRename{Table: r.Table, From: r.From, To: r.To, NoReplace: r.NoReplace, Caller: who}
	if r.Target != 0 {
		return &dcpb.KVChangeReply{}, s.renameAcross(ctx, r.Header, &command.KVLend{Rename: c, Target: r.Target})
	}
	return s.change(ctx, "kv.rename", r.Header, c)
}

// SetAttr changes owner, mode and time.
func (s *Service) SetAttr(ctx context.Context, r *dcpb.KVSetAttrRequest) (*dcpb.KVChangeReply, error) {
	if r.TtlMs != nil {
		if err := s.cfg.Expiry(); err != nil {
			return nil, err
		}
	}
	if r.ExpiresMs != 0 {
		if err := s.checkExpiries("kv.setattr", r.Header, r.ExpiresMs); err != nil {
			return nil, err
		}
	}
	who, err := s.changerOf(ctx, r.Header, r.Table, r.TablePerm)
	if err != nil {
		return nil, err
	}
	return s.change(ctx, "kv.setattr", r.Header, &command.KVSetAttr{
		Table: r.Table, Key: r.Key, Mode: r.Mode, Uid: r.Uid, Gid: r.Gid, MtimeMs: r.MtimeMs, TtlMs: r.TtlMs,
		ExpiresMs: r.ExpiresMs, Caller: who,
	})
}

// Load puts many rows in one command.
func (s *Service) Load(ctx context.Context, r *dcpb.KVLoadRequest) (*dcpb.KVChangeReply, error) {
	if err := s.cfg.Packs(); err != nil && len(r.Pairs) > 0 { // the client has it from a node whose map is newer, and tries again
		return nil, dc.Errorf(dc.Unavailable, "kv.load", "", "%v", err)
	}
	perm, err := s.tablePerm(ctx, r.Header, r.Table, r.TablePerm)
	if err != nil {
		return nil, err
	}
	c := &command.KVLoad{Table: r.Table, Rows: pairs(r.Rows), Pairs: r.Pairs, Owner: bulkOwner(r.Header)}
	if c.ExpiresMs = r.ExpiresMs; len(c.ExpiresMs) > 0 {
		if n, _ := command.CountPairs(c.Pairs); n+len(c.Rows) != len(c.ExpiresMs) {
			return nil, dc.Errorf(dc.Invalid, "kv.load", "", "it needs a time of expiry for each row, or for none")
		}
		if err := s.checkExpiries("kv.load", r.Header, c.ExpiresMs...); err != nil {
			return nil, err
		}
	}
	if err := s.checkLoad(ctx, r.Header, callerOf(r.Header, perm), c); err != nil {
		return nil, err
	}
	if leading, _, err := s.admit("kv.load", r.Header); err == nil {
		check := func(rd kv.Rows, t *kv.Table) error { return t.CheckLoadEntries(rd, c) }
		if err := leading.Local(withTable("kv.load", r.Table, check)); dc.KindOf(err) == dc.TooLarge {
			// Only the log knows whether an earlier attempt was applied, so it is given a load that must fail.
			reply, failed := s.change(ctx, "kv.load", r.Header, &command.KVLoad{Table: r.Table, Pairs: []byte{0xff}})
			if dc.KindOf(failed) == dc.Invalid {
				return nil, err
			}
			return reply, failed
		}
	}
	return s.change(ctx, "kv.load", r.Header, c)
}

func pairs(in []*dcpb.KVPair) []*command.KVPair {
	out := make([]*command.KVPair, len(in))
	for i, p := range in {
		out[i] = &command.KVPair{Key: p.Key, Value: p.Value}
	}
	return out
}

// Txn does one list of actions or the other, by conditions.
func (s *Service) Txn(ctx context.Context, r *dcpb.KVTxnRequest) (*dcpb.KVTxnReply, error) {
	c := txnCommand(r)
	perm, err := s.tablePerm(ctx, r.Header, r.Table, r.TablePerm)
	if err != nil {
		return nil, err
	}
	res, err := s.txn(ctx, r.Header, callerOf(r.Header, perm), c)
	if err != nil {
		return nil, err
	}
	reply := &dcpb.KVTxnReply{Succeeded: res.Succeeded, Revision: res.Revision}
	for _, v := range res.Values {
		reply.Values = append(reply.Values, &dcpb.KVPair{Key: v.Key, Value: v.Value})
	}
	return reply, nil
}

func actions(in []*dcpb.KVAction) []*command.KVAction {
	out := make([]*command.KVAction, len(in))
	for i, a := range in {
		o := &command.KVAction{Key: a.Key}
		switch act := a.Act.(type) {
		case *dcpb.KVAction_Put:
			o.Act = &command.KVAction_Put{Put: act.Put}
		case *dcpb.KVAction_Append:
			o.Act = &command.KVAction_Append{Append: act.Append}
		case *dcpb.KVAction_Add:
			o.Act = &command.KVAction_Add{Add: act.Add}
		case *dcpb.KVAction_Delete:
			o.Act = &command.KVAction_Delete{Delete: act.Delete}
		}
		out[i] = o
	}
	return out
}
