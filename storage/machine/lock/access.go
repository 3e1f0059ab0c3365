package lock

import (
	"iter"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// Permission checks of the commands that reach files without the kernel seeing their paths. They are functions of a
// state, so that a command is checked as it is applied, atomically with what it changes.

// Perm returns the owner, group and mode of a file.
func Perm(f *command.LockFile) dc.Perm { return dc.Perm{UID: f.Uid, GID: f.Gid, Mode: f.Mode} }

// Parents yields the directories on the way to path, the root first. The root has none.
func Parents(path string) iter.Seq[string] {
	return func(yield func(string) bool) {
		if path == "" || !yield("") {
			return
		}
		for i := range len(path) {
			if path[i] == '/' && !yield(path[:i]) {
				return
			}
		}
	}
}

// Require returns dc.Denied unless the file f, which is at path, gives who the rights. A nil file restricts nothing.
func Require(op string, who dc.Principal, path string, f *command.LockFile, want dc.Right) error {
	if f == nil || who.May(Perm(f), want) {
		return nil
	}
	return who.Refuse(op, "/dc/lock/"+path, Perm(f), want)
}

// reach checks that who may search every directory on the way to path, and returns the last of them. That is nil if the
// way ends earlier, which the operation itself reports.
func reach(r storage.Reader, op string, who dc.Principal, path string) (parent *command.LockFile, err error) {
	if err := CheckPath(op, path); err != nil {
		return nil, err
	}
	for dir := range Parents(path) {
		if parent = Stat(r, dir); !parent.GetDir() {
			return nil, nil
		}
		if err := Require(op, who, dir, parent, dc.MaySearch); err != nil {
			return nil, err
		}
	}
	return parent, nil
}

// CheckCondition returns dc.Denied unless who may test c. Whether a name exists takes only the right to search its
// directory; everything else takes the right to read the file, as its extended attributes do.
func CheckCondition(r storage.Reader, who dc.Principal, c *command.LockCondition) error {
	const op = "lock.txn"
	if _, err := reach(r, op, who, c.Path); err != nil {
		return err
	}
	if c.Version == nil && c.Created == nil && c.Value == nil && c.Fence == nil {
		return nil
	}
	return Require(op, who, c.Path, Stat(r, c.Path), dc.MayRead)
}

// CheckOperation returns dc.Denied unless who could do the same as o with system calls.
func CheckOperation(r storage.Reader, who dc.Principal, o *command.LockTxnOp) error {
	const op = "lock.txn"
	parent, err := reach(r, op, who, o.Path)
	if err != nil {
		return err
	}
	f := Stat(r, o.Path)
	switch o.Kind {
	case command.LockTxnOp_KIND_PUT, command.LockTxnOp_KIND_APPEND, command.LockTxnOp_KIND_MKDIR:
		if f == nil || !f.Dir && o.Kind != command.LockTxnOp_KIND_MKDIR {
			return checkWrite(op, who, o.Path, parent, f)
		}
	case command.LockTxnOp_KIND_DELETE:
		if f != nil && parent != nil {
			return who.CheckRemove(op, "/dc/lock/"+o.Path, Perm(parent), Perm(f))
		}
	case command.LockTxnOp_KIND_READ:
		return Require(op, who, o.Path, f, dc.MayRead)
	case command.LockTxnOp_KIND_LIST:
		if f.GetDir() {
			return Require(op, who, o.Path, f, dc.MayRead|dc.MaySearch)
		}
	}
	return nil
}

// checkWrite checks that who may write f, which is at path, or make a file there in parent if f is nil.
func checkWrite(op string, who dc.Principal, path string, parent, f *command.LockFile) error {
	if f != nil {
		return Require(op, who, path, f, dc.MayWrite)
	}
	dir, _ := split(path)
	return Require(op, who, dir, parent, dc.MayWrite|dc.MaySearch)
}

// CheckOwner returns dc.NotOwner unless who is root or owns the file at path.
func CheckOwner(r storage.Reader, op string, who dc.Principal, path string) error {
	if f := Stat(r, path); f != nil && !who.Owns(Perm(f)) {
		return dc.Errorf(dc.NotOwner, op, path, "only its owner (uid %d) and root may change its settings", f.Uid)
	}
	return nil
}

// Withheld returns what a list shows of a file that its caller may not read: what stat(2) shows, without the value.
func Withheld(f *command.LockFile) *command.LockFile {
	return &command.LockFile{
		Path: f.Path, Size: f.Size, Mode: f.Mode, Uid: f.Uid, Gid: f.Gid, MtimeMs: f.MtimeMs, Denied: true,
	}
}

// principal returns who a command is checked for. Without a caller that is root, who may do everything.
func principal(c *command.LockCaller) dc.Principal {
	return dc.Principal{UID: c.GetUid(), GID: c.GetGid(), Groups: c.GetGroups()}
}

// Last returns the record of path as it is or, if the file was removed, as it was last. It is nil if history does not
// know of any. r must be a view.
func Last(r storage.Reader, path string) *command.LockFile {
	if f := Stat(r, path); f != nil {
		return f
	}
	prefix := pastPrefix(path)
	for k := range r.Scan(storage.Span{Start: prefix, End: after(prefix), KeysOnly: true, Reverse: true}) {
		return before(r, path, number(k[len(prefix):]))
	}
	return nil
}
