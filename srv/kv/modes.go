package kv

import (
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// The modes of rows, for callers whose kernel is not trusted to have checked them. A read is checked in the view that
// it reads. A change is checked in the leader's state just before it is proposed.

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

// A modeCheck judges the changes of one untrusted caller in one state of a table.
type modeCheck struct {
	op    string
	who   dc.Principal
	id    uint64
	table *kv.Table
	rows  kv.Rows
	guard *kv.Guard
}

func (s *Service) checkModes(
	ctx context.Context, op string, h *dcpb.Header, table uint64, check func(*modeCheck) error,
) error {
	r, who, err := s.admit(op, h)
	if err != nil {
		return err
	}
	perm, err := s.tablePerm(ctx, h, table, nil)
	if err != nil {
		return err
	}
	return r.Local(func(rd storage.Reader) error {
		t, err := kv.Open(rd, op, table)
		if err != nil {
			return err
		}
		rows := kv.Unpacked(rd)
		return check(&modeCheck{op, who, table, t, rows, kv.NewGuard(op, rows, table, callerOf(h, perm))})
	})
}

// entry is kv.Guard.Entry, or dc.WrongEpoch if this group does not have the key.
func (m *modeCheck) entry(key []byte) (dir dc.Perm, entry *dc.Perm, err error) {
	if err := cmp.Or(kv.CheckKey(m.op, key), m.table.Readable(m.op, key)); err != nil {
		return dir, nil, err
	}
	return m.guard.Entry(m.rows, m.id, key)
}

// put lets the owner write a row whatever its mode, as open(2) does for the file that it has just made.
func (m *modeCheck) put(c *command.KVPut) error {
	dir, row, err := m.entry(c.Key)
	switch {
	case err != nil:
		return err
	case row == nil:
		return m.create(c.Key, dir)
	case m.who.Owns(*row) || m.who.May(*row, dc.MayWrite):
		c.MustExist = c.MustExist || !m.who.May(dir, dc.MayWrite) // it may be removed before the put is applied
		return nil
	case c.Exclusive || c.How == command.KVHow_KV_HOW_TOUCH: // these change no row that is there
		c.Release = false
		return m.create(c.Key, dir)
	}
	return m.who.Refuse(m.op, string(c.Key), *row, dc.MayWrite)
}

func (m *modeCheck) create(key []byte, dir dc.Perm) error {
	if m.who.May(dir, dc.MayWrite) {
		return nil
	}
	return dc.Errorf(dc.Denied, m.op, string(key), "uid %d may not write its directory (%s)", m.who.UID, dir)
}

// replace checks that the caller may remove what is at a key, and put something there.
func (m *modeCheck) replace(key []byte, dir dc.Perm, entry *dc.Perm) error {
	if entry == nil {
		return m.create(key, dir)
	}
	return m.who.CheckRemove(m.op, string(key), dir, *entry)
}

func (m *modeCheck) remove(key []byte) error {
	dir, entry, err := m.entry(key)
	if err != nil {
		return err
	}
	return m.replace(key, dir, entry)
}

// moveAway checks the source of a rename. A directory that gets another parent must itself be writable.
func (m *modeCheck) moveAway(c *command.KVRename) error {
	if err := m.remove(c.From); err != nil || kv.SameDir(c.From, c.To) || !kv.Row(m.rows, m.id, c.From).GetDir() {
		return err
	}
	_, entry, err := m.entry(c.From)
	if err == nil && !m.who.May(*entry, dc.MayWrite) {
		err = m.who.Refuse(m.op, string(c.From), *entry, dc.MayWrite)
	}
	return err
}

func (m *modeCheck) setAttr(c *command.KVSetAttr) error {
	_, entry, err := m.entry(c.Key)
	if err != nil {
		return err
	}
	if entry == nil {
		return dc.Errorf(dc.NotFound, m.op, string(c.Key), "")
	}
	// To set its time, a directory that nobody made is given the owner and mode that it has been showing.
	complete := c.Mode != nil && c.Uid != nil && c.Gid != nil
	if !complete || *entry != (dc.Perm{UID: *c.Uid, GID: *c.Gid, Mode: *c.Mode}) {
		if _, err := m.who.ChangePerm(*entry, c.Mode, c.Uid, c.Gid); err != nil {
			return dc.Wrap(err, m.op, string(c.Key))
		}
	}
	if r := kv.Row(m.rows, m.id, c.Key); r.Dir && (r.Created == 0 || r.Emptied) && !complete {
		return dc.Errorf(dc.NotOwner, m.op, string(c.Key), "a directory that nobody made needs an owner and a mode")
	}
	if m.who.Owns(*entry) || m.who.May(*entry, dc.MayWrite) {
		return nil
	}
	return m.who.Refuse(m.op, string(c.Key), *entry, dc.MayWrite)
}

// checkChange checks the command of an untrusted caller. Transactions and loads are checked as they are applied,
// batches by blankRefused, and the commands about a whole table by the guard.
func (s *Service) checkChange(ctx context.Context, name string, h *dcpb.Header, op proto.Message) error {
	in := func(table uint64, check func(*modeCheck) error) error {
		return s.checkModes(ctx, name, h, table, check)
	}
	switch c := op.(type) {
	case *command.KVPut:
		return in(c.Table, func(m *modeCheck) error { return m.put(c) })
	case *command.KVRemove:
		return in(c.Table, func(m *modeCheck) error { return m.remove(c.Key) })
	case *command.KVMkdir:
		return in(c.Table, func(m *modeCheck) error {
			dir, _, err := m.entry(c.Key)
			return cmp.Or(err, m.create(c.Key, dir))
		})
	case *command.KVSetAttr:
		return in(c.Table, func(m *modeCheck) error { return m.setAttr(c) })
	case *command.KVRename:
		return in(c.Table, func(m *modeCheck) error { return cmp.Or(m.moveAway(c), m.remove(c.To)) })
	case *command.KVLend:
		r := c.Rename
		if err := kv.CheckKey(name, r.To); err != nil {
			return err
		}
		dir, entry, err := s.cfg.Reach(ctx, rpc.Principal(h), r.Table, string(r.To))
		if err != nil {
			return err
		}
		return in(r.Table, func(m *modeCheck) error { return cmp.Or(m.moveAway(r), m.replace(r.To, dir, entry)) })
	}
	return nil
}

// proposeFor replicates a client's command under the id of its request, if the modes allow it.
func (s *Service) proposeFor(
	ctx context.Context, r replica.Replica, name string, h *dcpb.Header, op proto.Message,
) (*command.KVResult, error) {
	release, err := s.awaitRows(ctx, r.Group(), func() rowSet { return namedBy(op) })
	if err != nil {
		return nil, err
	}
	defer release()
	if _, lends := op.(*command.KVLend); lends { // like a transaction, only when it has its row
		t, err := s.termOf(r.Group())
		if err != nil {
			return nil, err
		}
		passed, err := t.passHolds(ctx, op)
		if err != nil {
			return nil, err
		}
		defer passed()
	}
	if !untrusted(h) {
		return s.propose(ctx, r, rpc.RequestID(h), op)
	}
	refusal := s.checkChange(ctx, name, h, op)
	if refusal == nil {
		return s.propose(ctx, r, rpc.RequestID(h), op)
	}
	if !errors.Is(refusal, dc.WrongEpoch) {
		return nil, refusal
	}
	// The rows are not here, so the command cannot be checked. But an earlier attempt may have been applied before they
	// left, and after dc.WrongEpoch the client would apply it again elsewhere. So a command that can only fail takes
	// its place: it gets the stored answer, or records that there will be none.
	table, keys := keysOf(op)
	failing := &command.KVPut{Table: table, Key: keys[0], IfCreated: math.MaxUint64}
	res, err := s.propose(ctx, r, rpc.RequestID(h), failing)
	switch dc.KindOf(err) {
	case dc.Stale, dc.IsDir, dc.NotDir: // the rows have arrived meanwhile
		return nil, refusal
	}
	return res, err
}

// blankRefused takes the keys from the puts of a batch that an untrusted caller may not make. The machine then refuses
// them, and the client sends each again alone, to hear why.
func (s *Service) blankRefused(ctx context.Context, r *dcpb.KVPutsRequest) error {
	if !untrusted(r.Header) {
		return nil
	}
	return s.checkModes(ctx, "kv.put", r.Header, r.Puts.Table, func(m *modeCheck) error {
		for i, c := range r.Puts.Puts {
			if m.put(c) != nil {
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
