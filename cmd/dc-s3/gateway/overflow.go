package gateway

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"missingos/srv/s3state"
)

// The overflow of an upload has the parts that do not fit into the quota beside the object that they will replace. It
// is the directory overflowDir/UID/BUCKET/ID of the endpoint. An upload may never end, so a quota on UID bounds it.
// A part in the upload's own directory takes precedence.
const overflowDir = hiddenPrefix + "overflow"

func (r *request) overflowPath(u *upload) (string, error) {
	st, err := u.dir.stat("")
	return r.store.state.Path(s3state.Uploads, overflowDir, strconv.Itoa(int(st.Uid)), r.bucketName, u.id), err
}

// makeOverflow opens the overflow, and limits those of all uploads of its owner. It runs as the server.
func (r *request) makeOverflow(u *upload, limitBytes int64) (file, error) {
	path, err := r.overflowPath(u)
	if err == nil {
		err = os.MkdirAll(path, 0o700)
	}
	if err != nil {
		return file{}, err
	}
	ctl, err := openPath(filepath.Join(path, "../../.dc/ctl"), unix.O_WRONLY)
	if err != nil {
		return file{}, err
	}
	defer ctl.Close()
	if _, err := fmt.Fprintf(ctl, "trash off\nquota bytes %d\n", limitBytes); err != nil {
		return file{}, err
	}
	return openPath(path, unix.O_DIRECTORY)
}

// inOverflow runs do as the server, unless the upload has no overflow. The user has shown its right by opening u.
func (r *request) inOverflow(u *upload, do func(dir file) error) error {
	return r.asServer(func() error {
		path, err := r.overflowPath(u)
		if err != nil {
			return err
		}
		dir, err := openPath(path, unix.O_DIRECTORY)
		if absent(err) {
			return nil
		} else if err != nil {
			return err
		}
		defer dir.Close()
		return do(dir)
	})
}

func (r *request) storeInOverflow(u *upload, part *object, name string) error {
	if err := r.inOverflow(u, func(dir file) error { return part.storeAsPart(dir, name) }); err != nil {
		return err
	}
	again, err := r.openUpload(u.Key, u.id)
	if errors.Is(err, errNoSuchUpload) { // it has ended meanwhile
		r.dropIndex(u.id)
	}
	if err != nil {
		return err
	}
	defer again.dir.Close()
	if err := unix.Unlinkat(u.dir.fd(), name, 0); err != unix.ENOENT {
		return cmp.Or(err, u.dir.Sync())
	}
	return nil
}

func (r *request) openPart(u *upload, number int) (*object, error) {
	part, err := r.openHashed(u.dir, strconv.Itoa(number), maxPutBytes)
	if !errors.Is(err, errNoSuchKey) {
		return part, err
	}
	err = r.inOverflow(u, func(dir file) (err error) {
		part, err = r.openHashed(dir, strconv.Itoa(number), maxPutBytes)
		return err
	})
	if part == nil && err == nil {
		err = errNoSuchKey
	}
	return part, err
}

// partNames may give a name twice.
func (r *request) partNames(u *upload) ([]string, error) {
	names, err := u.dir.Readdirnames(0)
	if err == nil {
		err = r.inOverflow(u, func(dir file) error {
			more, err := dir.Readdirnames(0)
			names = append(names, more...)
			return err
		})
	}
	return names, err
}

// removeOverflow removes that of an upload, or with "" those of the bucket, as far as it can. It runs as the server.
func (r *request) removeOverflow(id string) {
	top := r.store.state.Path(s3state.Uploads, overflowDir)
	users, _ := os.ReadDir(top)
	for _, uid := range users {
		_ = os.RemoveAll(filepath.Join(top, uid.Name(), r.bucketName, id))
	}
}
