package gateway

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const (
	// maxCreatedBytes is the most that the mount's command create takes.
	maxCreatedBytes = dc.InlineFileBytes
	// createdVersion is the system.dc.version of such a file. If it were not, each request would hash the file.
	createdVersion = "1"
	// createPause is how long the command is not tried after the mount has refused it as too new.
	createPause = time.Minute
)

// putSmall is put for content that one commit can hold. It completes rec.
func (r *request) putSmall(key string, b body, rec *record) error {
	path, name, err := splitKey(key)
	if err != nil {
		return err
	}
	var content bytes.Buffer
	if err := b.copyTo(&content, rec); err != nil {
		return err
	}
	when := r.writeCondition()
	if name != "" && (when == nil || when(nil) == nil) && time.Now().Unix() >= r.store.noCreateUntil.Load() {
		if done, err := r.create(path, name, content.Bytes(), *rec); done {
			return err
		}
	}
	_, err = r.put(key, func(o *object) error {
		o.record = *rec
		_, err := o.Write(content.Bytes())
		return err
	})
	return err
}

// create stores an object under a new key with one commit. Unless it is done, it has made directories at most.
func (r *request) create(path, name string, content []byte, rec record) (done bool, _ error) {
	dir := r.bucket // to open it again would ask the leader for its mode during other puts
	if path != "" {
		var err error
		if dir, err = r.makeDirs(path); err != nil {
			return false, nil
		}
		defer dir.Close()
	}
	if r.store.replacing.Load() { // a refusal costs a commit, but looking first would halve the rate of new keys
		if _, err := dir.stat(name); err != unix.ENOENT {
			return false, nil
		}
		r.store.replacing.Store(false)
	}
	mtime := time.Now().UnixNano()
	rec.Stamp = formatStamp(int64(len(content)), mtime, createdVersion)
	text, err := json.Marshal(rec)
	if err != nil {
		return false, nil
	}
	encode := base64.StdEncoding.EncodeToString
	line := fmt.Appendf(nil, "create %s umask=%o mtime=%d %s=%s data=%s\n",
		url.PathEscape(name), Umask, mtime, recordXattr, encode(text), encode(content))
	if len(line) > dc.MaxCtlBytes {
		return false, nil
	}
	ctl, err := r.store.creates.open(dir, r.user)
	if err != nil {
		return false, nil
	}
	_, err = unix.Write(ctl.fd(), line)
	r.store.creates.release(ctl, err)
	errno, _ := errors.AsType[unix.Errno](err)
	switch errno {
	case unix.EOPNOTSUPP: // the upgrade is not finalized
		r.store.noCreateUntil.Store(time.Now().Add(createPause).Unix())
		return false, nil
	case unix.EEXIST:
		r.store.replacing.Store(true)
		return false, nil
	case unix.EINVAL, unix.ENOENT, unix.ESTALE, unix.EDQUOT, unix.ENOSPC, unix.EACCES, unix.EPERM, unix.EROFS:
		return false, nil
	}
	return true, err // after any other error the object may exist
}
