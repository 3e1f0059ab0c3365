package kv

import (
	"bytes"

	"missingos/srv/dc"
	"missingos/storage/command"
)

// Permission checks of changes, which are made as they are applied. syscalls.go has those that only system calls need,
// and visible.go those of reads.
//
// A table's own mode is in its descriptor, in the meta group, so a caller brings it along. A directory that nobody made
// has the permissions of the directory above it (dc.Perm.Implied): whoever could put the first row there can put more.

func permOf(r *command.KVRow) dc.Perm { return dc.Perm{UID: r.Uid, GID: r.Gid, Mode: r.Mode} }

// hasPerm reports whether r, which may be nil, is a directory with an owner and a mode of its own.
func hasPerm(r *command.KVRow) bool {
	return r.GetDir() && r.Created != 0 && !r.Emptied
}

// Inherited returns the permissions of the nearest directory above key that has its own; false if that is the table.
func Inherited(r Rows, table uint64, key []byte) (perm dc.Perm, found bool) {
	for parent := range parentsOf(key) {
		if d := storedRow(r, table, parent); hasPerm(d) {
			perm, found = permOf(d), true
		}
	}
	return perm, found
}

// storedRow reads the record of a key; nil if there is none, as for a directory that exists only by the rows below it.
func storedRow(r Rows, table uint64, key []byte) *command.KVRow {
	if stored, ok := r.Get(rowKey(table, key)); ok {
		return decodeRow(stored)
	}
	return nil
}

// A Guard decides what one caller may do in one state of a table. The nil Guard allows everything. It remembers the
// directories above the last key, so keys that come in order cost no extra reads. Keys must not change while
// it is in use. It is not for concurrent use.
type Guard struct {
	op   string
	who  dc.Principal
	how  dc.Changer
	find func(key []byte) *command.KVRow
	dirs []guardedDir // the table, and the directories on the way to the last key
}

type guardedDir struct {
	key  []byte
	perm dc.Perm
	// unsure marks a directory of root's with mode 0755 that was stored without an origin. Root may have made it, or it
	// may be what was left when its last row was removed. The table's owner may write to it.
	unsure bool
}

// NewGuard returns the guard of a caller; nil if there is no caller, or it is root.
func NewGuard(op string, r Rows, table uint64, c *command.KVCaller) *Guard {
	return newGuard(op, c, func(key []byte) *command.KVRow { return storedRow(r, table, key) })
}

// guard returns the guard of a command's caller, on the rows as the command has left them so far.
func (s *stage) guard(op string, c *command.KVCaller) *Guard {
	if c == nil {
		return nil
	}
	return newGuard(op, c, s.row)
}

func newGuard(op string, c *command.KVCaller, find func(key []byte) *command.KVRow) *Guard {
	if c.GetUid() == 0 {
		return nil
	}
	table := dc.Perm{UID: c.Table.GetUid(), GID: c.Table.GetGid(), Mode: c.Table.GetMode()}
	how := dc.Changer{UID: c.Uid, GID: c.Gid, Groups: c.Groups, Resolved: c.Resolved, Opened: c.Opened}
	return &Guard{op: op, who: how.Principal(), how: how, find: find, dirs: []guardedDir{{perm: table}}}
}

// walk makes g.dirs the directories on the way to key.
func (g *Guard) walk(key []byte) {
	depth := 1
	for parent := range parentsOf(key) {
		if depth == len(g.dirs) || !bytes.Equal(g.dirs[depth].key, parent) {
			g.dirs = g.dirs[:depth]
			g.enter(parent, g.find(parent))
		}
		depth++
	}
	g.dirs = g.dirs[:depth]
}

// enter adds a directory below the last of g.dirs. r is its record, or nil.
func (g *Guard) enter(key []byte, r *command.KVRow) {
	above := g.dirs[len(g.dirs)-1]
	d := guardedDir{key: key, perm: above.perm.Implied(), unsure: above.unsure}
	if hasPerm(r) {
		d.perm = permOf(r)
		d.unsure = !r.Made && d.perm == dc.Perm{Mode: 0o755}
	}
	g.dirs = append(g.dirs, d)
}

// reach checks that the caller may search every directory on the way to key. It has named the first so many bytes of the
// key itself, and must also be able to list the directories that tell it the rest.
func (g *Guard) reach(key []byte, named int) error {
	if g == nil {
		return nil
	}
	if len(key) > dc.MaxKeyBytes { // a shard must not be asked for it
		return CheckKey(g.op, key)
	}
	if g.walk(key); g.how.Resolved {
		return nil
	}
	for i := range g.dirs {
		d := &g.dirs[i]
		want := dc.MaySearch
		if len(d.key) >= named {
			want |= dc.MayRead
		}
		if !g.who.May(d.perm, want) {
			return g.who.Refuse(g.op, shorten(d.key), d.perm, want)
		}
	}
	return nil
}

// require checks the rights to the row or directory r at key. One that is not there restricts nothing.
func (g *Guard) require(key []byte, r *command.KVRow, want dc.Right) error {
	if g == nil || r == nil || r.Dir && !hasPerm(r) || g.who.May(permOf(r), want) {
		return nil
	}
	return g.who.Refuse(g.op, shorten(key), permOf(r), want)
}

// parent returns the permissions of the directory that the last key is in, for a change of its entries.
func (g *Guard) parent() dc.Perm {
	d := g.dirs[len(g.dirs)-1]
	if d.unsure && g.who.Owns(g.dirs[0].perm) {
		d.perm.UID = g.who.UID
	}
	return d.perm
}

// checkWrite checks that the caller may make a row at key, or has the rights to the one that is there.
func (g *Guard) checkWrite(key []byte, want dc.Right) error {
	if g == nil {
		return nil
	}
	if err := g.reach(key, len(key)+1); err != nil {
		return err
	}
	if old := g.find(key); old != nil {
		return g.require(key, old, want)
	}
	return g.checkCreate(key)
}

// checkCreate checks that the caller may add an entry to the directory of key, which it has just reached.
func (g *Guard) checkCreate(key []byte) error {
	return g.who.CheckReplace(g.op, shorten(key), g.parent(), nil)
}

// CheckCondition returns dc.Denied unless the caller may test c. Whether a row exists takes only the right to search its
// directory; its version and its value take the right to read it.
func (g *Guard) CheckCondition(c *command.KVCondition) error {
	if err := g.reach(c.Key, len(c.Key)+1); err != nil || g == nil || c.Version == nil && c.Value == nil {
		return err
	}
	return g.require(c.Key, g.find(c.Key), dc.MayRead)
}

// CheckAction returns dc.Denied unless the caller could do the same as a with system calls.
func (g *Guard) CheckAction(a *command.KVAction) error {
	switch a.Act.(type) {
	case *command.KVAction_Get:
		return g.CheckCondition(&command.KVCondition{Key: a.Key, Value: []byte{}})
	case *command.KVAction_Add: // its answer is the value
		return g.checkWrite(a.Key, dc.MayRead|dc.MayWrite)
	case *command.KVAction_Delete:
		if err := g.reach(a.Key, len(a.Key)+1); err != nil || g == nil {
			return err
		}
		if old := g.find(a.Key); old != nil {
			return g.who.CheckRemove(g.op, shorten(a.Key), g.parent(), permOf(old))
		}
		return nil
	}
	return g.checkWrite(a.Key, dc.MayWrite)
}

// CheckLoad returns dc.Denied unless the caller may put all rows of c.
func (g *Guard) CheckLoad(c *command.KVLoad) error {
	rows, err := pairsOf(g.op, c)
	for i := 0; err == nil && i < len(rows); i++ {
		err = g.checkWrite(rows[i].Key, dc.MayWrite)
	}
	return err
}
