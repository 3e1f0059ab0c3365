package lock

import (
	"cmp"
	"path"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// The checks that a kernel makes of system calls. A command that names whom it is checked for is checked by them as it
// is applied.

// CheckChange returns dc.Denied or dc.NotOwner unless c may make a change: a pointer to a command.LockCreate, LockPut,
// LockRemove, LockRename, LockSetAttr or LockAcquire. A nil c may do everything. The locks of rows are not checked,
// since their modes are in other groups.
func CheckChange(r storage.Reader, op string, c *command.LockCaller, change any) error {
	if c == nil {
		return nil
	}
	how := dc.Changer{UID: c.Uid, GID: c.Gid, Groups: c.Groups, Resolved: c.Resolved, Opened: c.Opened}
	switch g := (guard{r, op, how.Principal(), how}); c := change.(type) {
	case *command.LockCreate:
		if c.Session != 0 && !c.Exclusive { // it may be to keep an ephemeral file that is there
			return g.open(c.Path)
		}
		dir, _, err := g.entry(c.Path)
		return cmp.Or(err, checkWrite(op, g.who, c.Path, dir, nil))
	case *command.LockAcquire:
		if !dc.IsRowLock(c.Path) {
			return g.open(c.Path)
		}
	case *command.LockPut:
		return g.write(c.Path)
	case *command.LockRemove:
		return g.replace(c.Path)
	case *command.LockRename:
		return g.rename(c)
	case *command.LockSetAttr:
		return g.setAttr(c)
	}
	return nil
}

// A guard judges the system calls of one caller in one state.
type guard struct {
	r   storage.Reader
	op  string
	who dc.Principal
	how dc.Changer
}

// entry checks that the caller can get to a path, and returns its directory and its file. The file may be nil, and the
// root has no directory.
func (g guard) entry(name string) (dir, file *command.LockFile, err error) {
	if err := CheckPath(g.op, name); err != nil {
		return nil, nil, err
	}
	for parent := range Parents(name) {
		switch dir = Stat(g.r, parent); {
		case dir == nil:
			return nil, nil, dc.Errorf(dc.NotFound, g.op, name, "there is no directory %s", parent)
		case !dir.Dir:
			return nil, nil, dc.Errorf(dc.NotDir, g.op, name, "%s is a file", parent)
		}
		if err := Require(g.op, g.who, parent, dir, dc.MaySearch); err != nil && !g.how.Resolved {
			return nil, nil, err
		}
	}
	return dir, Stat(g.r, name), nil
}

// open checks that the caller could open a file for reading or for writing, or make it.
func (g guard) open(name string) error {
	if _, f, err := g.entry(name); err != nil || f != nil && g.who.May(Perm(f), dc.MayRead) {
		return err
	}
	return g.write(name)
}

func (g guard) write(name string) error {
	dir, f, err := g.entry(name)
	if err != nil || f != nil && g.how.Opened && g.who.Owns(Perm(f)) {
		return err
	}
	return checkWrite(g.op, g.who, name, dir, f)
}

// replace checks that the caller may remove what is at a path, and put something there.
func (g guard) replace(name string) error {
	switch dir, f, err := g.entry(name); {
	case err != nil || dir == nil: // the root is not removed
		return err
	case f == nil:
		return checkWrite(g.op, g.who, name, dir, nil)
	default:
		return g.who.CheckRemove(g.op, "/dc/lock/"+name, Perm(dir), Perm(f))
	}
}

// rename also checks that a directory which gets another parent is itself writable.
func (g guard) rename(c *command.LockRename) error {
	if err := cmp.Or(g.replace(c.From), g.replace(c.To)); err != nil {
		return err
	}
	if f := Stat(g.r, c.From); f.GetDir() && path.Dir(c.From) != path.Dir(c.To) {
		return Require(g.op, g.who, c.From, f, dc.MayWrite)
	}
	return nil
}

func (g guard) setAttr(c *command.LockSetAttr) error {
	_, f, err := g.entry(c.Path)
	if err != nil || f == nil {
		return cmp.Or[error](err, dc.Errorf(dc.NotFound, g.op, c.Path, ""))
	}
	return g.how.CheckSetAttr(g.op, "/dc/lock/"+c.Path, Perm(f), c.Mode, c.Uid, c.Gid)
}
