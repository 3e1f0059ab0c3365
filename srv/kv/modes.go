package kv

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// The modes of rows. A change carries its caller, and is checked as it is applied. For a caller whose kernel is not
// trusted, a read is checked too, in the view that it reads.

// maxAdvance is how far beyond its clock such a caller may lift a group's revision, which counts microseconds.
const maxAdvance = time.Minute

// untrusted tells whether the service checks the modes for a request.
func untrusted(h *dcpb.Header) bool {
	via := h.GetPrincipal().GetVia()
	return (via.GetWorker() || via.GetUnchecked()) && h.GetPrincipal().GetUid() != 0
}

// describe returns the name and the permissions of a table.
func (s *Service) describe(ctx context.Context, table uint64) (string, dc.Perm, error) {
	name, perm, _, err := s.cfg.Describe(ctx, "table", table)
	if errors.Is(err, dc.NotFound) { // as the table's groups say it, so that the client forgets the name
		err = dc.Errorf(dc.NotFound, "kv.lookup", "", "the table was dropped")
	}
	return name, perm, err
}

// tablePerm returns the table's permissions by which a request is checked: those that it brings, if it is trusted.
func (s *Service) tablePerm(
	ctx context.Context, h *dcpb.Header, table uint64, brought *command.KVOwner,
) (*command.KVOwner, error) {
	if !untrusted(h) {
		return brought, nil
	}
	_, perm, err := s.describe(ctx, table)
	if who := rpc.Principal(h); err == nil && !who.May(perm, dc.MaySearch) {
		err = who.Refuse("kv.lookup", "", perm, dc.MaySearch)
	}
	return &command.KVOwner{Uid: perm.UID, Gid: perm.GID, Mode: perm.Mode}, err
}

// changerOf returns whom a change is checked for as it is applied. That is nil if a trusted kernel has the last word,
// and while a replica may run 0.12; checkChange then checks an untrusted caller. brought is as in tablePerm.
func (s *Service) changerOf(
	ctx context.Context, h *dcpb.Header, table uint64, brought *command.KVOwner,
) (*command.KVCaller, error) {
	if _, checked := rpc.Principal(h).Changer(); !checked || s.cfg.Formats.Check(dc.Format013) != nil {
		return nil, nil
	}
	return s.caller(ctx, h, table, brought)
}

// caller is changerOf without its exceptions. Unlike tablePerm it leaves the refusal by the table's mode to the state
// machine, so that a repeated request gets its stored result.
func (s *Service) caller(
	ctx context.Context, h *dcpb.Header, table uint64, perm *command.KVOwner,
) (*command.KVCaller, error) {
	if untrusted(h) || perm == nil {
		_, known, err := s.describe(ctx, table)
		if err != nil {
			return nil, err
		}
		perm = &command.KVOwner{Uid: known.UID, Gid: known.GID, Mode: known.Mode}
	}
	c, _ := rpc.Principal(h).Changer()
	return &command.KVCaller{
		Uid: c.UID, Gid: c.GID, Groups: c.Groups, Table: perm, Resolved: c.Resolved, Opened: c.Opened,
	}, nil
}

// checkModes runs check on the leader's present rows of a table, for an untrusted caller.
func (s *Service) checkModes(
	ctx context.Context, op string, h *dcpb.Header, table uint64,
	check func(kv.Rows, *kv.Table, *command.KVCaller) error,
) error {
	r, _, err := s.admit(op, h)
	if err != nil {
		return err
	}
	who, err := s.caller(ctx, h, table, nil)
	if err != nil {
		return err
	}
	return r.Local(withTable(op, table, func(rows kv.Rows, t *kv.Table) error { return check(rows, t, who) }))
}

// checkChange checks an untrusted caller's change of a row now, unless it carries its caller. Transactions and loads
// are checked as they are applied, batches by blankRefused, and the commands about a whole table by the guard.
func (s *Service) checkChange(ctx context.Context, name string, h *dcpb.Header, op proto.Message) error {
	var change interface {
		GetTable() uint64
		GetCaller() *command.KVCaller
	}
	var across *command.KVRename
	switch c := op.(type) {
	case *command.KVPut:
		change = c
	case *command.KVRemove:
		change = c
	case *command.KVMkdir:
		change = c
	case *command.KVSetAttr:
		change = c
	case *command.KVRename:
		change = c
	case *command.KVLend:
		change, across = c.Rename, c.Rename
	}
	if change == nil || change.GetCaller() != nil {
		return nil
	}
	err := s.checkModes(ctx, name, h, change.GetTable(), func(rows kv.Rows, t *kv.Table, who *command.KVCaller) error {
		return t.CheckChange(name, rows, who, op)
	})
	if err != nil || across == nil {
		return err
	}
	return s.checkTarget(ctx, name, rpc.Principal(h), across)
}

// checkTarget checks the new name of a rename, which another group has.
func (s *Service) checkTarget(ctx context.Context, op string, who dc.Principal, c *command.KVRename) error {
	if err := kv.CheckKey(op, c.To); err != nil {
		return err
	}
	dir, entry, err := s.cfg.Reach(ctx, who, c.Table, string(c.To))
	if err != nil {
		return err
	}
	return who.CheckReplace(op, string(c.To), dir, entry)
}

// leaveRefusal takes a replacement and the result of its check. A change that may not hold up readers goes on without,
// and is refused by its own check: if it is a repeated request, it must get its stored result.
func leaveRefusal(replacement uint64, err error) (uint64, error) {
	if errors.Is(err, dc.Denied) {
		return 0, nil
	}
	return replacement, err
}

// blankRefused takes the keys from the puts of a batch that an untrusted caller may not make, so that they hold up no
// readers. The machine then refuses them, and the client sends each again alone, to hear why.
func (s *Service) blankRefused(ctx context.Context, r *dcpb.KVPutsRequest) error {
	const op = "kv.put"
	if !untrusted(r.Header) || r.Puts.Caller != nil && len(r.Replacements) == 0 {
		return nil
	}
	return s.checkModes(ctx, op, r.Header, r.Puts.Table, func(rows kv.Rows, t *kv.Table, who *command.KVCaller) error {
		for i, c := range r.Puts.Puts {
			if t.CheckChange(op, rows, who, c) != nil {
				r.Puts.Puts[i] = &command.KVPut{Owner: c.Owner}
			}
		}
		return nil
	})
}

// hideFigures leaves in a reply only what tells that the table exists, unless the caller may search the table. Whoever
// may list /dc/kv asks for it.
func (s *Service) hideFigures(ctx context.Context, r *dcpb.KVStatRequest, reply *dcpb.KVStatReply) error {
	_, err := s.tablePerm(ctx, r.Header, r.Table, nil)
	if !errors.Is(err, dc.Denied) {
		return err
	}
	reply.Rows, reply.Bytes, reply.MtimeMs, reply.Ranges, reply.Members = 0, 0, 0, nil, nil
	reply.Indexes = nil
	return nil
}
