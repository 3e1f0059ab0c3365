package lock

import (
	"cmp"
	"context"
	"path"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// The checks that a kernel makes of system calls, for callers whose kernel is not trusted to have made them. A change
// is checked in the leader's state just before it is proposed. Reads are checked in their views, by checkView.

// untrusted tells whether the service checks the modes for a request.
func untrusted(h *dcpb.Header) bool {
	via := h.GetPrincipal().GetVia()
	return via.GetWorker() || via.GetUnchecked()
}

// A modeCheck judges the changes of one caller in one state.
type modeCheck struct {
	op  string
	who dc.Principal
	rd  storage.Reader
}

// checkChange checks a command if its caller is untrusted. The guard checks the locks of rows.
func (t *term) checkChange(name string, h *dcpb.Header, op any) error {
	if !untrusted(h) {
		return nil
	}
	who := rpc.Principal(h)
	if c, ok := op.(*command.LockCreate); ok && c.Session != 0 {
		if err := t.own(name, who, c.Session); err != nil {
			return err
		}
	}
	return t.replica.Local(func(rd storage.Reader) error {
		switch m := (modeCheck{name, who, rd}); c := op.(type) {
		case *command.LockCreate:
			if c.Session != 0 && !c.Exclusive { // it may be to keep an ephemeral file that is there
				return m.open(c.Path)
			}
			dir, _, err := m.entry(c.Path)
			return cmp.Or(err, m.create(c.Path, dir))
		case *command.LockAcquire:
			return m.lock(c.Path)
		case *command.LockPut:
			return m.put(c)
		case *command.LockRemove:
			return m.replace(c.Path)
		case *command.LockRename:
			return m.rename(c)
		case *command.LockSetAttr:
			return m.setAttr(c)
		}
		return nil
	})
}

// blankRefused empties the changes of a batch that an untrusted caller may not make. The machine then refuses them, and
// the client sends each again alone, to hear why. The guard has emptied the acquisitions of rows' locks.
func (t *term) blankRefused(who dc.Principal, changes []*command.LockChange) error {
	return t.replica.Local(func(rd storage.Reader) error {
		m := modeCheck{"lock.batch", who, rd}
		for i, c := range changes {
			if c.Put != nil && m.put(c.Put) != nil || c.Acquire != nil && m.lock(c.Acquire.Path) != nil {
				changes[i] = &command.LockChange{}
			}
		}
		return nil
	})
}

// entry checks that the caller can get to a path, and returns its directory and its file. The file may be nil, and the
// root has no directory.
func (m modeCheck) entry(name string) (dir, file *command.LockFile, err error) {
	if err := lock.CheckPath(m.op, name); err != nil {
		return nil, nil, err
	}
	for parent := range lock.Parents(name) {
		switch dir = lock.Stat(m.rd, parent); {
		case dir == nil:
			return nil, nil, dc.Errorf(dc.NotFound, m.op, name, "there is no directory %s", parent)
		case !dir.Dir:
			return nil, nil, dc.Errorf(dc.NotDir, m.op, name, "%s is a file", parent)
		}
		if err := lock.Require(m.op, m.who, parent, dir, dc.MaySearch); err != nil {
			return nil, nil, err
		}
	}
	return dir, lock.Stat(m.rd, name), nil
}

func (m modeCheck) create(name string, dir *command.LockFile) error {
	parent, _ := path.Split(name)
	return lock.Require(m.op, m.who, parent, dir, dc.MayWrite)
}

// open checks that the caller could open a file for reading or for writing, or make it.
func (m modeCheck) open(name string) error {
	if _, f, err := m.entry(name); err != nil || f != nil && m.who.May(lock.Perm(f), dc.MayRead) {
		return err
	}
	return m.write(name)
}

func (m modeCheck) lock(name string) error {
	if dc.IsRowLock(name) {
		return nil
	}
	return m.open(name)
}

// put keeps c from making a file that is removed before c is applied, unless the caller may make it.
func (m modeCheck) put(c *command.LockPut) error {
	if err := m.write(c.Path); err != nil || c.MustExist {
		return err
	}
	dir, _, err := m.entry(c.Path)
	c.MustExist = m.create(c.Path, dir) != nil
	return err
}

// write lets the owner write a file whatever its mode, as open(2) does for the file that it has just made.
func (m modeCheck) write(name string) error {
	switch dir, f, err := m.entry(name); {
	case err != nil:
		return err
	case f == nil:
		return m.create(name, dir)
	case m.who.Owns(lock.Perm(f)):
		return nil
	default:
		return lock.Require(m.op, m.who, name, f, dc.MayWrite)
	}
}

// replace checks that the caller may remove what is at a path, and put something there.
func (m modeCheck) replace(name string) error {
	switch dir, f, err := m.entry(name); {
	case err != nil || dir == nil: // the machine does not remove the root
		return err
	case f == nil:
		return m.create(name, dir)
	default:
		return m.who.CheckRemove(m.op, "/dc/lock/"+name, lock.Perm(dir), lock.Perm(f))
	}
}

// rename also checks that a directory which gets another parent is itself writable.
func (m modeCheck) rename(c *command.LockRename) error {
	if err := cmp.Or(m.replace(c.From), m.replace(c.To)); err != nil {
		return err
	}
	if f := lock.Stat(m.rd, c.From); f.GetDir() && path.Dir(c.From) != path.Dir(c.To) {
		return lock.Require(m.op, m.who, c.From, f, dc.MayWrite)
	}
	return nil
}

func (m modeCheck) setAttr(c *command.LockSetAttr) error {
	_, f, err := m.entry(c.Path)
	if err != nil {
		return err
	}
	if f == nil {
		return dc.Errorf(dc.NotFound, m.op, c.Path, "")
	}
	if _, err := m.who.ChangePerm(lock.Perm(f), c.Mode, c.Uid, c.Gid); err != nil {
		return dc.Wrap(err, m.op, c.Path)
	}
	return m.write(c.Path)
}

// checkRow checks that who could open the row that a lock is on, or make it.
func (s *Service) checkRow(ctx context.Context, who dc.Principal, table uint64, key, name string) error {
	dir, row, err := s.cfg.Reach(ctx, who, table, key)
	switch {
	case err != nil:
		return err
	case row == nil && !who.May(dir, dc.MayWrite):
		return dc.Errorf(dc.Denied, "lock.acquire", name, "uid %d may not write its directory (%s)", who.UID, dir)
	case row != nil && !who.Owns(*row) && !who.May(*row, dc.MayRead) && !who.May(*row, dc.MayWrite):
		return who.Refuse("lock.acquire", name, *row, dc.MayRead)
	}
	return nil
}
