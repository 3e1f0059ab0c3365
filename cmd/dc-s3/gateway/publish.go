package gateway

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"

	"github.com/versity/versitygw/s3err"
	"golang.org/x/sys/unix"
)

const (
	accessACL  = "system.posix_acl_access"
	defaultACL = "system.posix_acl_default"
	// maxAttempts bounds how often a request starts over because another has changed its directory.
	maxAttempts = 16
)

// inDirectory creates a directory of the bucket and runs do in it, again if a deletion has pruned it meanwhile.
func (r *request) inDirectory(path string, do func(dir file) error) (err error) {
	for range maxAttempts {
		var dir file
		if dir, err = r.makeDirs(path); err == nil {
			err = do(dir)
			dir.Close()
		}
		if !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ESTALE) && !errors.Is(err, unix.EEXIST) {
			break
		}
	}
	return err
}

// seal makes the content of a new file durable, and stores its record.
func (o *object) seal() (err error) {
	if err := o.Sync(); err != nil {
		return err
	}
	if o.st, err = o.stat(""); err != nil {
		return err
	}
	if o.Stamp, err = o.stamp(o.st); err != nil {
		return err
	}
	return storeJSON(o.file, recordXattr, o.record)
}

// publish gives a new file its key, atomically and durably.
func (r *request) publish(o *object, key string, when condition) error {
	path, name, err := splitKey(key)
	if err != nil {
		return err
	}
	if o.outside {
		err = r.asServer(o.seal)
	} else {
		err = o.seal()
	}
	if err != nil {
		return err
	}
	if name == "" {
		return r.markDirectory(o, path, when)
	}
	err = r.inDirectory(path, func(dir file) error {
		// A link fails if the name exists, so a new key needs no lock.
		if !o.outside && (when == nil || when(nil) == nil) {
			if err := o.link(dir, name); err != unix.EEXIST && err != unix.EDQUOT {
				return err
			}
		}
		return r.replace(o, dir, name, when)
	})
	if err != nil {
		return err
	}
	return o.Sync() // with write-back, this commits the name
}

// replace puts a new file in the place of another. It fails with EEXIST if the name went and came back.
func (r *request) replace(o *object, dir file, name string, when condition) error {
	l, err := r.lock(dir, name)
	if err != nil {
		return err
	}
	defer l.release()
	if err := r.fence(dir, l); err != nil {
		return err
	}
	// Under the lock, other requests can create the name but not remove it. So this must precede the check.
	old, missing := dir.open(name, unix.O_PATH|unix.O_NOFOLLOW)
	if missing == nil {
		defer old.Close()
	} else if !absent(missing) {
		return missing
	}
	if err := r.check(when, dir, name); err != nil {
		return err
	}
	if missing == nil {
		err = o.inheritAccess(old)
	}
	if err == nil {
		err = o.takeName(dir, l, missing == nil)
	}
	if err != nil {
		return err
	}
	// After a pause, the staging name may have been that of the lock's next holder.
	if st, err := dir.stat(name); (err != nil || st.Ino != o.st.Ino) && l.confirm() != nil {
		return errUnavailable
	}
	return nil
}

// takeName gives a new file the name that l locks.
func (o *object) takeName(dir file, l *lock, exists bool) (err error) {
	if !o.outside {
		if exists {
			err = o.renameOver(dir, stagingName(l.name), l.name, l.confirm)
		} else {
			err = o.link(dir, l.name)
		}
		if err != unix.EDQUOT || !exists && o.makeRoom == nil {
			return err
		}
		// The quota has no room for one more name.
		if err := o.moveOutside(); err != nil {
			return err
		}
		if err := o.r.asServer(o.seal); err != nil {
			return err
		}
	}
	if exists {
		return o.renameIn(dir, l, 0)
	}
	return o.renameIn(dir, l, unix.RENAME_NOREPLACE)
}

func stagingName(name string) string {
	return fmt.Sprintf("%s%x", hiddenPrefix, sha256.Sum224([]byte(name)))
}

// fence removes what an earlier holder of the lock has staged to replace or delete a name. If that holder was only
// paused, its rename then fails.
func (r *request) fence(dir file, l *lock) error {
	remove := func(path string) error {
		if _, err := os.Lstat(path); errors.Is(err, unix.ENOENT) {
			return nil
		}
		return os.RemoveAll(path)
	}
	return cmp.Or(remove(dir.procPath()+"/"+stagingName(l.name)),
		r.asServer(func() error { return remove(r.outsidePath(l)) }))
}

// renameOver gives a new file a name that may exist. A link cannot do that, so the file first gets a hidden name.
func (o *object) renameOver(dir file, hidden, name string, confirm func() error) error {
	if err := o.link(dir, hidden); err != nil {
		return err
	}
	err := confirm()
	if err == nil {
		err = unix.Renameat(dir.fd(), hidden, dir.fd(), name)
	}
	if err != nil {
		_ = unix.Unlinkat(dir.fd(), hidden, 0) // if it stays, it is still hidden
	}
	return err
}

// inheritAccess keeps a file that was private from becoming readable by being replaced.
func (o *object) inheritAccess(old file) error {
	st, err := old.stat("")
	if err != nil || !isRegular(st) {
		return err
	}
	acl, err := old.xattr(accessACL)
	inherited, err2 := o.xattr(accessACL)
	if err := cmp.Or(err, err2); err != nil {
		return err
	}
	if st.Uid != o.st.Uid {
		_ = o.Chown(int(st.Uid), -1) // only root can
	}
	mode := st.Mode & 0o777
	if st.Gid != o.st.Gid && o.Chown(-1, int(st.Gid)) != nil && acl == nil {
		mode &= 0o707 | mode<<3 // the new group gets no more than everybody had
	}
	if !bytes.Equal(acl, inherited) {
		err = o.setXattr(accessACL, acl)
	}
	if err == nil && mode != o.st.Mode&0o777 {
		err = unix.Fchmod(o.fd(), mode)
	}
	return err
}

// markDirectory makes a directory an object, with the record of o.
func (r *request) markDirectory(o *object, path string, when condition) error {
	if o.st.Size > 0 {
		return s3err.GetAPIError(s3err.ErrDirectoryObjectContainsData)
	}
	l, err := r.lock(r.bucket, path)
	if err != nil {
		return err
	}
	defer l.release()
	if err := r.check(when, r.bucket, path); err != nil {
		return err
	}
	return r.inDirectory(path, func(dir file) error {
		return cmp.Or(storeJSON(dir, recordXattr, o.record), r.syncDir(dir))
	})
}
