package gateway

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/xml"
	"errors"
	"io"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"
	"golang.org/x/sys/unix"
)

const (
	maxDeletions = 1000

	ifMatchSize = "x-amz-if-match-size"
	ifMatchTime = "x-amz-if-match-last-modified-time"
)

func (s *store) DeleteObject(ctx context.Context, in *s3.DeleteObjectInput) (*s3.DeleteObjectOutput, error) {
	return &s3.DeleteObjectOutput{}, s.serve(ctx, *in.Bucket, func(r *request) error {
		// versitygw drops a condition that it cannot parse, or whose time lies ahead.
		if r.header(ifMatchSize) != "" && in.IfMatchSize == nil ||
			r.header(ifMatchTime) != "" && in.IfMatchLastModifiedTime == nil ||
			r.header("If-Match") != "" && in.IfMatch == nil {
			return errCondition
		}
		return r.delete(types.ObjectIdentifier{
			Key: in.Key, VersionId: in.VersionId,
			ETag: in.IfMatch, LastModifiedTime: in.IfMatchLastModifiedTime, Size: in.IfMatchSize,
		})
	})
}

func (s *store) DeleteObjects(ctx context.Context, in *s3.DeleteObjectsInput) (s3response.DeleteResult, error) {
	return answer(ctx, s, *in.Bucket, func(r *request) (out s3response.DeleteResult, _ error) {
		if len(in.Delete.Objects) > maxDeletions {
			return out, s3err.GetAPIError(s3err.ErrMalformedXML)
		}
		var options struct{ Quiet bool } // versitygw does not pass it on
		if xml.Unmarshal(r.http.Request.Body(), &options) != nil {
			return out, s3err.GetAPIError(s3err.ErrMalformedXML)
		}
		for _, id := range in.Delete.Objects {
			switch err := r.translate(r.delete(id)); {
			case errors.Is(err, errUnavailable): // each further key would wait as long
				return out, err
			case err != nil:
				out.Error = append(out.Error, s3err.ObjectDeleteError(id.Key, id.VersionId, err))
			case !options.Quiet:
				out.Deleted = append(out.Deleted, types.DeletedObject{Key: id.Key, VersionId: id.VersionId})
			}
		}
		return out, nil
	})
}

func deleteCondition(id types.ObjectIdentifier) condition {
	if id.ETag == nil && id.Size == nil && id.LastModifiedTime == nil {
		return nil
	}
	return func(o *object) error {
		if id.ETag != nil && o != nil && o.awaits(*id.ETag) {
			return errHashing
		}
		if id.ETag != nil && (o == nil || !o.matches(*id.ETag)) {
			return errCondition
		}
		if o != nil && (id.Size != nil && *id.Size != o.st.Size ||
			id.LastModifiedTime != nil && id.LastModifiedTime.Unix() != o.st.Mtim.Sec) {
			return errCondition
		}
		return nil
	}
}

// delete removes an object. It succeeds if there is none, unless the request names an ETag.
func (r *request) delete(id types.ObjectIdentifier) error {
	if id.Key == nil {
		return errBadKey
	}
	path, name, err := splitKey(*id.Key)
	if err := cmp.Or(err, checkVersion(id.VersionId)); err != nil {
		return err
	}
	dir, err := r.bucket.open(path, unix.O_PATH|unix.O_DIRECTORY)
	if err == nil {
		defer dir.Close()
		if name == "" {
			err = r.unmarkDirectory(dir, path, deleteCondition(id))
		} else {
			err = r.unlink(dir, name, deleteCondition(id))
		}
	}
	if absent(err) && id.ETag != nil {
		return errCondition
	}
	if err == nil {
		err = r.syncDir(dir)
		if name == "" && r.removeEmptyDir(path, r.deletable) {
			path, _ = parentOf(path)
		}
		r.prune(path)
	}
	if absent(err) {
		return nil
	}
	return err
}

func (r *request) unlink(dir file, name string, when condition) error {
	l, err := r.lock(dir, name)
	if err != nil {
		return err
	}
	defer l.release()
	if err := r.fence(dir, l); err != nil {
		return err
	}
	if st, err := dir.stat(name); err != nil || !isRegular(st) {
		return cmp.Or(err, r.check(when, dir, name))
	}
	if err := cmp.Or(r.check(when, dir, name), l.confirm()); err != nil {
		return err
	}
	if when != nil {
		return unlinkFenced(dir, name, l)
	}
	return unix.Unlinkat(dir.fd(), name, 0)
}

// unlinkFenced moves a file into a directory that the lock's next holder removes. However long this request is paused,
// it can thus remove only the file that it has checked.
func unlinkFenced(dir file, name string, l *lock) error {
	if err := unix.Mkdirat(dir.fd(), stagingName(name), 0o777); err != nil {
		return err
	}
	staging, err := dir.open(stagingName(name), unix.O_PATH|unix.O_DIRECTORY)
	if err == nil {
		defer staging.Close()
		err = l.confirm()
	}
	if err == nil {
		err = unix.Renameat(dir.fd(), name, staging.fd(), name)
		// What a failure leaves is hidden, and goes with the next change of this key.
		_ = unix.Unlinkat(staging.fd(), name, 0)
		_ = unix.Unlinkat(dir.fd(), stagingName(name), unix.AT_REMOVEDIR)
	}
	if absent(err) {
		return errUnavailable
	}
	return err
}

func (r *request) unmarkDirectory(dir file, path string, when condition) error {
	l, err := r.lock(r.bucket, path)
	if err != nil {
		return err
	}
	defer l.release()
	if err := r.check(when, r.bucket, path); err != nil {
		return err
	}
	return dir.setXattr(recordXattr, nil)
}

// prune removes a directory and those above it, as far as they are empty and the next PUT would make them the same.
func (r *request) prune(path string) {
	for path != "" && r.pruneOne(path) {
		path, _ = parentOf(path)
	}
}

func (r *request) pruneOne(path string) bool { return r.removeEmptyDir(path, r.implicit) }

func (r *request) removeEmptyDir(path string, may func(dir, parent file) bool) bool {
	above, name := parentOf(path)
	parent, err := r.bucket.open(above, unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return false
	}
	defer parent.Close()
	dir, err := parent.open(name, unix.O_DIRECTORY)
	if err != nil {
		return false
	}
	defer dir.Close()
	if !dir.empty() {
		return false
	}
	l, err := r.lock(r.bucket, path) // it must not become an object meanwhile
	if err != nil {
		return false
	}
	defer l.release()
	return may(dir, parent) && unix.Unlinkat(parent.fd(), name, unix.AT_REMOVEDIR) == nil
}

// empty reads as little of a directory as it can.
func (f file) empty() bool {
	for buf := make([]byte, 512); ; {
		n, err := unix.ReadDirent(f.fd(), buf)
		if err != nil || n == 0 {
			return err == nil
		}
		if _, found, _ := unix.ParseDirent(buf[:n], 1, nil); found > 0 {
			return false
		}
	}
}

// implicit tells whether a directory is not an object, and has no owner, permissions or settings of its own. Under a
// default ACL its owner is only whoever has written there first.
func (r *request) implicit(dir, parent file) bool {
	return r.isOrdinary(dir, parent, func(mode uint32) bool { return mode&0o1777 == 0o777&^Umask })
}

// deletable is implicit for a directory whose own key is deleted. Its mode may be that of any umask.
func (r *request) deletable(dir, parent file) bool {
	return r.isOrdinary(dir, parent, func(mode uint32) bool { return mode&0o1700 == 0o700 })
}

func (r *request) isOrdinary(dir, parent file, plainMode func(uint32) bool) bool {
	st, err1 := dir.stat("")
	marker, err2 := dir.xattr(recordXattr)
	access, err3 := dir.xattr(accessACL)
	passed, err4 := dir.xattr(defaultACL)
	inherited, err5 := parent.xattr(defaultACL)
	above, err6 := parent.stat("")
	plain := plainMode(st.Mode) && (int(st.Uid) == r.user.UID || st.Uid == above.Uid)
	return cmp.Or(err1, err2, err3, err4, err5, err6) == nil && marker == nil && (inherited != nil || plain) &&
		followsACL(access, inherited) && followsACL(passed, inherited) && !hasSettings(dir)
}

// followsACL tells whether an ACL is the inherited one, or what `setfacl -R` has made of that and the mode 0755.
func followsACL(acl, inherited []byte) bool {
	// The format is that of linux/posix_acl_xattr.h: after a header, each entry has a tag, permissions and an id.
	const headerBytes, entryBytes, owningGroup, others, readAndSearch = 4, 8, 0x04, 0x20, 0o5
	widened := bytes.Clone(inherited)
	for at := headerBytes; at+entryBytes <= len(widened); at += entryBytes {
		if tag := binary.LittleEndian.Uint16(widened[at:]); tag == owningGroup || tag == others {
			widened[at+2] |= readAndSearch
		}
	}
	return bytes.Equal(acl, inherited) || bytes.Equal(acl, widened)
}

func hasSettings(dir file) bool {
	ctl, err := dir.open(".dc/ctl", unix.O_RDONLY)
	if err != nil {
		return !absent(err)
	}
	defer ctl.Close()
	text, err := io.ReadAll(ctl)
	for line := range strings.Lines(string(text)) {
		if !strings.HasPrefix(line, "#") {
			return true
		}
	}
	return err != nil
}
