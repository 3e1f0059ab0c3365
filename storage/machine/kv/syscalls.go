package kv

import (
	"bytes"
	"cmp"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/storage/command"
)

// The checks that a kernel makes of system calls. A command with a caller is checked by them as it is applied.

// CheckChange makes the check of a put, remove, mkdir, rename or change of attributes before it is proposed, for a
// command that cannot carry its caller. Of a command.KVLend it checks the old name. It returns dc.WrongEpoch if the
// group does not have the rows. A put that may not make its row is changed so that it cannot, since the row may be
// removed before the put is applied.
func (t *Table) CheckChange(op string, rows Rows, who *command.KVCaller, change proto.Message) error {
	g := NewGuard(op, rows, t.id, who)
	if g == nil {
		return nil
	}
	here := func(key []byte, check error) error { return cmp.Or(CheckKey(op, key), t.Readable(op, key), check) }
	switch c := change.(type) {
	case *command.KVPut:
		if err := here(c.Key, g.checkPut(c)); err != nil {
			return err
		}
		c.MustExist = c.MustExist || g.checkCreate(c.Key) != nil
	case *command.KVRemove:
		return here(c.Key, g.checkReplace(rows, t.id, c.Key))
	case *command.KVMkdir:
		return here(c.Key, g.checkMkdir(c.Key))
	case *command.KVSetAttr:
		return here(c.Key, g.checkSetAttr(rows, t.id, c))
	case *command.KVRename:
		return cmp.Or(here(c.From, g.checkMoveAway(rows, t.id, c)), here(c.To, g.checkReplace(rows, t.id, c.To)))
	case *command.KVLend:
		return here(c.Rename.From, g.checkMoveAway(rows, t.id, c.Rename))
	}
	return nil
}

// checkPut is checkWrite, as for a put in a transaction, with the exceptions of system calls.
func (g *Guard) checkPut(c *command.KVPut) error {
	if err := g.reach(c.Key, len(c.Key)+1); err != nil || g == nil {
		return err
	}
	keepsRow := (c.Exclusive || c.How == command.KVHow_KV_HOW_TOUCH) && !c.Release
	switch old := g.find(c.Key); {
	case old == nil && c.MustExist && g.how.Resolved: // it will fail with dc.NotFound
	case old != nil && g.how.Opened && g.who.Owns(permOf(old)):
	case old != nil && keepsRow && g.checkCreate(c.Key) == nil:
	default:
		return g.checkWrite(c.Key, dc.MayWrite)
	}
	return nil
}

func (g *Guard) checkMkdir(key []byte) error {
	if err := g.reach(key, len(key)+1); err != nil || g == nil {
		return err
	}
	return g.checkCreate(key)
}

// checkReplace checks that the caller may remove what is at a key, and put something there.
func (g *Guard) checkReplace(rows Rows, table uint64, key []byte) error {
	if g == nil {
		return nil
	}
	dir, entry, err := g.Entry(rows, table, key)
	if err != nil {
		return err
	}
	return g.who.CheckReplace(g.op, shorten(key), dir, entry)
}

// checkMoveAway checks the old name of a rename. A directory that gets another parent must itself be writable.
func (g *Guard) checkMoveAway(rows Rows, table uint64, c *command.KVRename) error {
	err := g.checkReplace(rows, table, c.From)
	if err != nil || g == nil || SameDir(c.From, c.To) || !Row(rows, table, c.From).GetDir() {
		return err
	}
	_, entry, err := g.Entry(rows, table, c.From)
	if err == nil && !g.who.May(*entry, dc.MayWrite) {
		err = g.who.Refuse(g.op, shorten(c.From), *entry, dc.MayWrite)
	}
	return err
}

func (g *Guard) checkSetAttr(rows Rows, table uint64, c *command.KVSetAttr) error {
	if g == nil {
		return nil
	}
	path := shorten(c.Key)
	_, entry, err := g.Entry(rows, table, c.Key)
	if err != nil || entry == nil {
		return cmp.Or[error](err, dc.Errorf(dc.NotFound, g.op, path, ""))
	}
	// To set its time, a directory that nobody made is given the owner and mode that it has been showing.
	mode, uid, gid := c.Mode, c.Uid, c.Gid
	complete := mode != nil && uid != nil && gid != nil
	if complete && *entry == (dc.Perm{UID: *uid, GID: *gid, Mode: *mode}) {
		mode, uid, gid = nil, nil, nil
	}
	if err := g.how.CheckSetAttr(g.op, path, *entry, mode, uid, gid); err != nil {
		return err
	}
	if r := Row(rows, table, c.Key); r.Dir && !hasPerm(r) && !complete {
		return dc.Errorf(dc.NotOwner, g.op, path, "a directory that nobody made needs an owner and a mode")
	}
	if c.TtlMs != nil && !g.how.Opened && !g.who.May(*entry, dc.MayWrite) { // as for any extended attribute
		return g.who.Refuse(g.op, path, *entry, dc.MayWrite)
	}
	return nil
}

// Entry checks that the caller can get to a key. It returns the permissions of the key's directory, and those of the
// row or directory at the key, or nil if there is none. rows must be those of the guard, which must not be nil.
func (g *Guard) Entry(rows Rows, table uint64, key []byte) (dir dc.Perm, entry *dc.Perm, err error) {
	if err := cmp.Or(CheckKey(g.op, key), g.reach(key, len(key)+1)); err != nil {
		return dir, nil, err
	}
	switch r := Row(rows, table, key); {
	case r == nil:
	case r.Dir && !hasPerm(r):
		entry = new(g.dirs[len(g.dirs)-1].perm.Implied())
	default:
		entry = new(permOf(r))
	}
	return g.parent(), entry, nil
}

// SameDir tells whether two keys are in one directory.
func SameDir(a, b []byte) bool {
	return bytes.Equal(a[:bytes.LastIndexByte(a, '/')+1], b[:bytes.LastIndexByte(b, '/')+1])
}

// LoadKeys returns the keys of a load.
func LoadKeys(c *command.KVLoad) ([][]byte, error) {
	rows, err := pairsOf("kv.load", c)
	keys := make([][]byte, len(rows))
	for i, p := range rows {
		keys[i] = p.Key
	}
	return keys, err
}
