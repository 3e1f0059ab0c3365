package gateway

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"os"

	"golang.org/x/sys/unix"

	"missingos/srv/s3state"
)

// An unfinished is the state of a new file until it has its name.
//
// It begins in the directory of its key. A quota there counts it beside what it will replace. If that is too much, it
// moves outside, to the endpoint's own directory. The mount then checks the quota when it is renamed to its key.
type unfinished struct {
	r *request
	// Only a kernel without O_TMPFILE gives it a hidden name meanwhile.
	hiddenIn file
	hidden   string

	written  int64
	replaces func() int64         // the bytes that publishing it frees; nil if it must fit as it is
	makeRoom func()               // frees those that it does not replace; may be nil
	refuge   func() (file, error) // opens the directory to move to; it runs as the server
	outside  bool
	limit    int64 // of its size, once it is outside
}

// newObject makes a file without a name. The cluster removes it if the process dies before it is published.
func (r *request) newObject(dir file) (o *object, err error) {
	o = &object{unfinished: unfinished{r: r, limit: math.MaxInt64}}
	o.refuge = func() (file, error) { return openPath(r.store.state.Path(s3state.Uploads), unix.O_PATH) }
	if !r.store.noTmpfile.Load() {
		if o.file, err = dir.open("", unix.O_TMPFILE|unix.O_WRONLY); !errors.Is(err, unix.EOPNOTSUPP) {
			return o, err
		}
		r.store.noTmpfile.Store(true) // FUSE has it from Linux 6.1
	}
	if o.hiddenIn, err = dir.open("", unix.O_PATH); err != nil {
		return nil, err
	}
	o.hidden = hiddenPrefix + rand.Text()
	if o.file, err = dir.open(o.hidden, unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY); err != nil {
		o.hiddenIn.Close()
	}
	return o, err
}

// discard closes a new file, and removes it unless it has been given a name.
func (o *object) discard() {
	if o.hidden != "" {
		// If it stays, it is still hidden.
		_ = o.r.asServer(func() error { return unix.Unlinkat(o.hiddenIn.fd(), o.hidden, 0) })
	}
	if o.hiddenIn.File != nil {
		o.hiddenIn.Close()
	}
	o.Close()
}

// link gives a new file its first name, or fails with EEXIST.
func (o *object) link(dir file, name string) error {
	if o.hidden == "" {
		return unix.Linkat(unix.AT_FDCWD, o.procPath(), dir.fd(), name, unix.AT_SYMLINK_FOLLOW)
	}
	err := unix.Renameat2(o.hiddenIn.fd(), o.hidden, dir.fd(), name, unix.RENAME_NOREPLACE)
	if err == nil {
		o.hidden = ""
	}
	return err
}

// Write appends to a new file.
func (o *object) Write(p []byte) (int, error) {
	err := o.grow(int64(len(p)), func(done int64) (int, error) { return o.file.Write(p[done:]) })
	if err != nil {
		return 0, err
	}
	return len(p), nil
}

// grow calls write until it has appended length bytes.
func (o *object) grow(length int64, write func(done int64) (int, error)) error {
	for done := int64(0); done < length; {
		if length-done > o.limit-o.written {
			return errQuota
		}
		n, err := write(done)
		done, o.written = done+int64(max(n, 0)), o.written+int64(max(n, 0))
		if errors.Is(err, unix.EDQUOT) && !o.outside && o.replaces != nil {
			if o.limit = o.written + o.replaces(); length-done <= o.limit-o.written {
				err = o.moveOutside()
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// moveOutside goes on in a copy that no quota of a bucket counts. The copy shares the blocks.
func (o *object) moveOutside() error {
	var moved *object
	err := o.r.asServer(func() error {
		dir, err := o.refuge()
		if err != nil {
			return err
		}
		defer dir.Close()
		if moved, err = o.r.newObject(dir); err != nil {
			moved = nil
			return err
		}
		return moved.duplicate(o.file, o.written)
	})
	if err == nil {
		err = o.Truncate(0) // closing it would free its share of the quota only a moment later
	}
	if err == nil {
		o.file, moved.file, o.outside = moved.file, o.file, true
		o.hiddenIn, moved.hiddenIn, o.hidden, moved.hidden = moved.hiddenIn, o.hiddenIn, moved.hidden, o.hidden
	}
	if moved != nil {
		moved.discard()
	}
	return refusedOutside(err)
}

// refusedOutside gives the cause of the detour if the policy forbids that.
func refusedOutside(err error) error {
	if errors.Is(err, unix.EACCES) {
		return errQuota
	}
	return err
}

// duplicate gives an empty file the content of another, and the owners and permissions that its directory gave that.
func (o *object) duplicate(from file, length int64) error {
	source, err := openPath(from.procPath(), unix.O_RDONLY)
	if err != nil {
		return err
	}
	defer source.Close()
	if err := o.appendRange(source, 0, length); err != nil {
		return err
	}
	st, err1 := source.stat("")
	acl, err2 := source.xattr(accessACL)
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	return cmp.Or(o.Chown(int(st.Uid), int(st.Gid)), o.setXattr(accessACL, acl), unix.Fchmod(o.fd(), st.Mode&0o777))
}

// outsidePath names the directory from which the holder of a name's lock renames a file that is outside.
func (r *request) outsidePath(l *lock) string {
	return r.store.state.Path(s3state.Uploads, stagingName(fmt.Sprintln(l.dir, l.name)))
}

// renameIn is renameOver for a file that is outside. The rename is the user's, from a directory that is lent to them.
func (o *object) renameIn(dir file, l *lock, flags uint) error {
	var staging file
	path := o.r.outsidePath(l)
	err := o.r.asServer(func() (err error) {
		if err = os.Mkdir(path, 0o700); err == nil {
			staging, err = openPath(path, unix.O_DIRECTORY)
		}
		return err
	})
	if err != nil {
		return err
	}
	defer staging.Close()
	err = o.r.asServer(func() error { return cmp.Or(staging.Chown(o.r.user.UID, -1), o.link(staging, l.name)) })
	rename := func() error {
		if err := l.confirm(); err != nil {
			return err
		}
		return unix.Renameat2(staging.fd(), l.name, dir.fd(), l.name, flags)
	}
	if err == nil {
		if err = rename(); err == unix.EDQUOT && o.makeRoom != nil {
			o.makeRoom()
			err = rename()
		}
	}
	if l.confirm() == nil { // otherwise the path may be that of the lock's next holder, which has removed this one
		_ = o.r.asServer(func() error { return os.RemoveAll(path) })
	}
	if absent(err) || err == unix.EEXIST { // the file is gone, so the request cannot start over
		return errUnavailable
	}
	return refusedOutside(err)
}
