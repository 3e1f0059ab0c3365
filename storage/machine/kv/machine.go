package kv

import (
	"bytes"
	"cmp"
	"fmt"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// Version is the newest version of commands that this machine understands. Those of version 2 (since 0.7.0) keep the bounds of ranges in one record, note
// which rows transactions join, and make the tables that they are the first to touch grow by themselves. Those of version 1 must not: old logs, and
// replicas of an earlier program beside this one, have to come to the same state. Version 3 (since 0.9.0) differs in loads only, which pack rows.
const Version = 3

// Machine is the state machine. It has no state of its own.
type Machine struct{}

var _ storage.Machine = Machine{}

// New makes one.
func New() storage.Machine { return Machine{} }

// Apply executes one encoded command.KVCommand; the result is an encoded command.KVResult.
func (Machine) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	var c command.KVCommand
	if err := command.Unmarshal(body, &c); err != nil {
		panic("kv: command does not decode: " + err.Error())
	}
	if c.Version < 1 || c.Version > Version {
		panic(fmt.Sprintf("kv: command version %d, this program knows %d", c.Version, Version))
	}
	res, err := newApplier(tx, &c).apply(&c)
	if err != nil {
		return nil, err
	}
	return encode(res), nil
}

// An applier applies one command.
type applier struct {
	tx      *unpackingTx
	version uint32
	origins bool // see command.KVCommand

	elsewhereBytes uint64 // see command.KVCommand
	seesTrash      bool   // the command also applies to a table in the trash
	anyRanges      bool   // see command.KVCommand
	format013      bool   // see command.KVCommand
	format015      bool   // see command.KVCommand
	nowMs          int64  // see groupClock; 0 before format 0.16
	revision       uint64 // if not 0, that of all changes; whoever sets it stores the group's revision afterwards

	unique *uniqueChecks // nil: unique indexes are not checked
	scope  uniqueScope
}

func newApplier(tx storage.Tx, c *command.KVCommand) applier {
	nowMs := groupClock(tx, c)
	return applier{
		tx: &unpackingTx{tx, unpacked{stored: tx}, nowMs}, nowMs: nowMs, version: c.Version, origins: c.Origins,
		elsewhereBytes: c.ElsewhereBytes, seesTrash: seesTrash(c), anyRanges: c.AnyRanges,
		format013: c.Format013, format015: c.Format015, unique: &uniqueChecks{command: c},
	}
}

func (a applier) apply(c *command.KVCommand) (*command.KVResult, error) {
	switch op := c.Op.(type) {
	case *command.KVCommand_Put:
		return a.staged("kv.put", op.Put.Table, func(s *stage) (*command.KVResult, error) {
			row, err := s.put(op.Put, s.guard("kv.put", op.Put.Caller))
			return &command.KVResult{Row: row}, err
		})
	case *command.KVCommand_Puts:
		return a.staged("kv.put", op.Puts.Table, func(s *stage) (*command.KVResult, error) { return s.puts(op.Puts), nil })
	case *command.KVCommand_Remove:
		return a.staged("kv.remove", op.Remove.Table, func(s *stage) (*command.KVResult, error) { return s.remove(op.Remove) })
	case *command.KVCommand_Mkdir:
		return a.staged("kv.mkdir", op.Mkdir.Table, func(s *stage) (*command.KVResult, error) { return s.mkdir(op.Mkdir) })
	case *command.KVCommand_Rename:
		return a.staged("kv.rename", op.Rename.Table, func(s *stage) (*command.KVResult, error) { return s.rename(op.Rename) })
	case *command.KVCommand_SetAttr:
		return a.staged("kv.setattr", op.SetAttr.Table, func(s *stage) (*command.KVResult, error) { return s.setAttr(op.SetAttr) })
	case *command.KVCommand_Txn:
		return a.staged("kv.txn", op.Txn.Table, func(s *stage) (*command.KVResult, error) { return s.txn(op.Txn) })
	case *command.KVCommand_Txns:
		return a.txns(op.Txns)
	case *command.KVCommand_Load:
		return a.staged("kv.load", op.Load.Table, func(s *stage) (*command.KVResult, error) { return s.load(op.Load) })
	case *command.KVCommand_SetTable:
		return a.staged("kv.ctl", op.SetTable.Table, func(s *stage) (*command.KVResult, error) { return s.setTable(op.SetTable) })
	case *command.KVCommand_Expire:
		return a.expire(op.Expire)
	case *command.KVCommand_Drop:
		return a.drop(op.Drop)
	case *command.KVCommand_EndTrash:
		return endTrash(a.tx, op.EndTrash)
	case *command.KVCommand_Sweep:
		return a.sweep(op.Sweep)
	case *command.KVCommand_Split:
		return a.amending("kv.split", op.Split.Table, func(s *stage) error { return s.split(op.Split) })
	case *command.KVCommand_Merge:
		return a.amending("kv.merge", op.Merge.Table, func(s *stage) error { return s.merge(op.Merge) })
	case *command.KVCommand_Advance:
		return a.advance(op.Advance), nil
	case *command.KVCommand_Join:
		return a.amending(opMove, op.Join.Table, func(s *stage) error { return s.join(op.Join) })
	case *command.KVCommand_Tell:
		return a.tell(op.Tell)
	case *command.KVCommand_Told:
		return told(a.tx, op.Told)
	case *command.KVCommand_MoveStep:
		return a.moveStep(op.MoveStep)
	case *command.KVCommand_Purge:
		return a.amending(opMove, op.Purge.Table, func(s *stage) error { return s.purge(op.Purge) })
	case *command.KVCommand_Lend:
		return a.staged("kv.rename", op.Lend.Rename.Table, func(s *stage) (*command.KVResult, error) { return s.lend(op.Lend) })
	case *command.KVCommand_Land:
		return a.land(op.Land)
	case *command.KVCommand_Settle:
		return a.settle(op.Settle)
	case *command.KVCommand_Holders:
		return setHolders(a.tx, op.Holders), nil
	case *command.KVCommand_Fold:
		return fold(a.tx, op.Fold), nil
	case *command.KVCommand_RemovedStep:
		return a.amending("kv.remove", op.RemovedStep.Table, (*stage).stepRemoved)
	}
	return a.apply012(c)
}

// apply012 has more of the commands of format 0.12.
func (a applier) apply012(c *command.KVCommand) (*command.KVResult, error) {
	switch op := c.Op.(type) {
	case *command.KVCommand_UniqueStep:
		return a.amending("kv.index", op.UniqueStep.Table, func(s *stage) error { return s.uniqueStep(op.UniqueStep) })
	case *command.KVCommand_IndexStep:
		return a.amending("kv.index", op.IndexStep.Table, (*stage).indexStep)
	case *command.KVCommand_Prepare:
		return a.prepare(op.Prepare), nil
	case *command.KVCommand_Decide:
		return a.decide(op.Decide), nil
	case *command.KVCommand_Finish:
		return a.finishAll(op.Finish.Outcomes), nil
	case *command.KVCommand_Resolve:
		return a.resolve(op.Resolve), nil
	case *command.KVCommand_TextUpdate:
		return a.amending("kv.index", op.TextUpdate.Table, func(s *stage) error { return s.updateText(op.TextUpdate) })
	}
	panic(fmt.Sprintf("kv: unknown command %T", c.Op))
}

// staged runs a command on a table and writes what it staged if it succeeded.
func (a applier) staged(op string, table uint64, run func(*stage) (*command.KVResult, error)) (*command.KVResult, error) {
	s, err := a.stage(op, table)
	if err != nil {
		return nil, err
	}
	res, err := run(s)
	if err != nil {
		return nil, err
	}
	if err := s.checkUndo(op); err != nil {
		return nil, err
	}
	s.flush()
	res.Revision = s.state.Revision
	return res, nil
}

func (s *stage) checkUndo(op string) error {
	if s.undoBytes > dc.MaxKVUndoBytes {
		return dc.Errorf(dc.TooLarge, op, "",
			"one change of a table with history replaces at most %d MiB (MaxKVUndoBytes)", dc.MaxKVUndoBytes/dc.MiB)
	}
	return nil
}

// amending is staged for a command that changes no row, and has nothing to answer.
func (a applier) amending(op string, table uint64, run func(*stage) error) (*command.KVResult, error) {
	if _, err := a.staged(op, table, func(s *stage) (*command.KVResult, error) { return &command.KVResult{}, run(s) }); err != nil {
		return nil, err
	}
	return &command.KVResult{}, nil
}

// without gives a row as results carry it: with its size, without its value.
func without(r *command.KVRow) *command.KVRow {
	return &command.KVRow{
		Revision: r.Revision, Created: r.Created, MtimeMs: r.MtimeMs, Mode: r.Mode, Uid: r.Uid, Gid: r.Gid, Dir: r.Dir, Size: uint64(len(r.Value)), ExpiresMs: r.ExpiresMs,
	}
}

// put gives the row as results carry it.
func (s *stage) put(c *command.KVPut, guard *Guard) (*command.KVRow, error) {
	const op = "kv.put"
	if err := cmp.Or(s.writable(op, c.Key), guard.checkPut(c)); err != nil {
		return nil, err
	}
	old, err := s.place(op, c.Key)
	switch {
	case err != nil:
		return nil, err
	case old != nil && c.Exclusive:
		return nil, dc.Errorf(dc.Exists, op, shorten(c.Key), "there is a row already")
	case c.IfCreated != 0 && (old == nil || old.Created != c.IfCreated):
		return nil, dc.Errorf(dc.Stale, op, shorten(c.Key), "the row was removed or replaced since it was opened")
	case old == nil && c.MustExist:
		return nil, dc.Errorf(dc.NotFound, op, shorten(c.Key), "")
	case c.IfRevision != 0 && old.GetRevision() != c.IfRevision && !s.truncatesLate(c, old):
		return nil, changedSince(op, c.Key, c.IfRevision)
	case c.How == command.KVHow_KV_HOW_TOUCH && old != nil:
		if c.Release {
			s.endReservation(c.Key)
		}
		return without(old), nil
	}
	value, err := newValue(c, old.GetValue())
	if s.truncatesLate(c, old) {
		value, _ = truncateLate(c, old, 0) // the revision is taken only once the put is sure to succeed
	}
	if err == nil && !(c.Undo && s.mayUndo()) {
		err = cmp.Or(s.checkQuota(op, c.Key, growth(c.Key, value, old)), s.checkIndexQuotaPut(op, c.Key, value, old))
	}
	if err == nil && !c.Temporary {
		err = s.checkUniquePut(op, c.Key, value, old)
	}
	if err != nil {
		return nil, err
	}
	reserving := s.keepValues(c, value, old)
	row := s.write(c.Key, value, old, c.How == command.KVHow_KV_HOW_REPLACE, c.Owner)
	row.Temporary = c.Temporary
	s.recordEdit(c, old, row)
	result := without(row)
	result.Reserving = reserving
	return result, nil
}

func changedSince(op string, key []byte, revision uint64) error {
	return dc.Errorf(dc.Conflict, op, shorten(key), "the row has changed since revision %d", revision)
}

// puts does each put as if it were a command of its own. Why one is refused is not told, for answers are stored and must stay small: its client asks
// again, alone. So it does for those that come after the command has written or replaced as much as one may.
func (s *stage) puts(c *command.KVPuts) *command.KVResult {
	res := &command.KVResult{Rows: make([]*command.KVRow, len(c.Puts))}
	written, refused, guard := 0, &command.KVRow{}, s.guard("kv.put", c.Caller)
	s.spare = make([]command.KVRow, len(c.Puts))
	for i, p := range c.Puts {
		if res.Rows[i] = refused; max(s.undoBytes, s.entryBytes, written)+dc.MaxValueBytes > dc.MaxKVUndoBytes {
			continue
		}
		if row, err := s.put(p, guard); err == nil {
			res.Rows[i], written = row, written+int(row.Size)
			s.flushRows()
		}
	}
	return res
}

// newValue gives the value that a put makes of the old one.
func newValue(c *command.KVPut, old []byte) ([]byte, error) {
	size := uint64(len(c.Data))
	switch c.How {
	case command.KVHow_KV_HOW_APPEND:
		size += uint64(len(old))
	case command.KVHow_KV_HOW_PATCH:
		size = max(uint64(len(old)), c.Offset+size)
	case command.KVHow_KV_HOW_RESIZE:
		size = c.Offset
	}
	if err := CheckValue("kv.put", c.Key, size); err != nil {
		return nil, err
	}
	if c.How == command.KVHow_KV_HOW_REPLACE {
		return c.Data, nil
	}
	value := make([]byte, size)
	switch c.How {
	case command.KVHow_KV_HOW_APPEND:
		copy(value[copy(value, old):], c.Data)
	case command.KVHow_KV_HOW_PATCH:
		copy(value, old)
		copy(value[c.Offset:], c.Data)
	case command.KVHow_KV_HOW_RESIZE:
		copy(value, old)
	default:
		copy(value, c.Data)
	}
	return value, nil
}

func (s *stage) remove(c *command.KVRemove) (*command.KVResult, error) {
	const op = "kv.remove"
	if err := cmp.Or(s.writable(op, c.Key), s.guard(op, c.Caller).checkReplace(s.tx, s.id, c.Key)); err != nil {
		return nil, err
	}
	old := s.row(c.Key)
	isDir := old.GetDir() || old == nil && s.below(c.Key)
	switch {
	case old == nil && !isDir:
		return nil, dc.Errorf(dc.NotFound, op, shorten(c.Key), "")
	case c.IfRevision != 0 && old.GetRevision() != c.IfRevision:
		return nil, changedSince(op, c.Key, c.IfRevision)
	case isDir && !c.Dir:
		return nil, dc.Errorf(dc.IsDir, op, shorten(c.Key), "")
	case !isDir && c.Dir:
		return nil, dc.Errorf(dc.NotDir, op, shorten(c.Key), "")
	case isDir:
		if err := s.emptyDir(op, c.Key); err != nil {
			return nil, err
		}
	}
	s.nextRevision()
	s.keepRemoved(c, old)
	s.set(c.Key, nil)
	s.keepParent(c.Key)
	return &command.KVResult{}, nil
}

// keepParent leaves a mark for the directory of a removed key if nothing else holds it there: a directory ends by rmdir, not with its last row.
func (s *stage) keepParent(key []byte) {
	i := bytes.LastIndexByte(key, '/')
	if i < 0 || s.row(key[:i]) != nil || s.below(key[:i]) {
		return
	}
	s.set(key[:i], &command.KVRow{
		Dir: true, Mode: 0o755, Revision: s.state.Revision, Created: s.state.Revision, MtimeMs: s.tx.Clock(),
		Emptied: s.origins,
	})
}

func (s *stage) mkdir(c *command.KVMkdir) (*command.KVResult, error) {
	const op = "kv.mkdir"
	if err := cmp.Or(s.writable(op, c.Key), s.guard(op, c.Caller).checkMkdir(c.Key)); err != nil {
		return nil, err
	}
	if err := CheckKey(op, c.Key); err != nil {
		return nil, err
	}
	if s.row(c.Key) != nil || s.below(c.Key) {
		return nil, dc.Errorf(dc.Exists, op, shorten(c.Key), "")
	}
	if err := s.checkParents(op, c.Key); err != nil {
		return nil, err
	}
	if err := s.checkQuota(op, c.Key, len(c.Key)); err != nil {
		return nil, err
	}
	rev := s.nextRevision()
	r := &command.KVRow{Dir: true, Revision: rev, Created: rev, MtimeMs: s.tx.Clock(), Mode: c.Owner.GetMode(), Uid: c.Owner.GetUid(), Gid: c.Owner.GetGid()}
	r.Made = s.origins
	s.set(c.Key, r)
	return &command.KVResult{Row: without(r)}, nil
}

func (s *stage) setAttr(c *command.KVSetAttr) (*command.KVResult, error) {
	const op = "kv.setattr"
	if err := cmp.Or(s.writable(op, c.Key), s.guard(op, c.Caller).checkSetAttr(s.tx, s.id, c)); err != nil {
		return nil, err
	}
	old := s.row(c.Key)
	if old == nil {
		if !s.below(c.Key) {
			return nil, dc.Errorf(dc.NotFound, op, shorten(c.Key), "")
		}
		old = &command.KVRow{Dir: true, Mode: 0o755, Created: s.state.Revision}
	}
	r := proto.CloneOf(old)
	if r.Dir && (c.Mode != nil || c.Uid != nil || c.Gid != nil) {
		r.Made, r.Emptied = s.origins, false
	}
	if c.Mode != nil {
		r.Mode = *c.Mode & 0o7777
	}
	if c.Uid != nil {
		r.Uid = *c.Uid
	}
	if c.Gid != nil {
		r.Gid = *c.Gid
	}
	if c.MtimeMs != nil {
		r.MtimeMs = *c.MtimeMs
	}
	if c.TtlMs != nil {
		if err := CheckTTL(op, *c.TtlMs); err != nil {
			return nil, err
		}
		if r.Dir {
			return nil, dc.Errorf(dc.IsDir, op, shorten(c.Key), "a time to live is a row's; `ttl` in the table's ctl sets that of all new ones")
		}
		r.ExpiresMs = cmp.Or(c.ExpiresMs, s.end(*c.TtlMs))
	}
	s.nextRevision() // the group's; the row's version is that of its value
	s.set(c.Key, r)
	return &command.KVResult{Row: without(r)}, nil
}

// Command wraps one operation, a message that command.KVCommand can hold, into a command of a version.
func Command(version uint32, op proto.Message) *command.KVCommand {
	c := &command.KVCommand{Version: version}
	c.ProtoReflect().Set(operations()[op.ProtoReflect().Descriptor().Name()], protoreflect.ValueOfMessage(op.ProtoReflect()))
	return c
}

// operations are the fields of a command, by the names of their messages.
var operations = sync.OnceValue(func() map[protoreflect.Name]protoreflect.FieldDescriptor {
	all, fields := map[protoreflect.Name]protoreflect.FieldDescriptor{}, (&command.KVCommand{}).ProtoReflect().Descriptor().Oneofs().Get(0).Fields()
	for i := range fields.Len() {
		all[fields.Get(i).Message().Name()] = fields.Get(i)
	}
	return all
})
