package gateway

import (
	"cmp"
	"encoding/json"
	"errors"
	"os"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/versity/versitygw/s3err"
	"golang.org/x/sys/unix"
)

const (
	bucketsDir = "s3" // in /dc/data
	// hiddenPrefix begins the names of unfinished objects: a file that is about to replace another, or the directory of
	// a multipart upload.
	hiddenPrefix  = ".dc-s3."
	maxXattrBytes = 64 << 10
)

// validName tells whether a directory entry can be a part of a key.
func validName(name string) bool {
	return name != "" && name != "." && name != ".." && name != ".dc" && !strings.HasPrefix(name, hiddenPrefix) &&
		!strings.Contains(name, "\x00") && utf8.ValidString(name)
}

// splitKey gives a key's directory, which is empty or ends in a slash, and its name. A key that ends in a slash stands
// for a directory, and has no name. Keys are never normalized, since two of them would then be one object.
func splitKey(key string) (dir, name string, _ error) {
	if len(key) > maxKeyBytes {
		return "", "", s3err.GetKeyTooLongErr(int64(len(key)), maxKeyBytes)
	}
	for part := range strings.SplitSeq(strings.TrimSuffix(key, "/"), "/") {
		if len(part) > unix.NAME_MAX {
			return "", "", s3err.GetKeyTooLongErr(int64(len(part)), unix.NAME_MAX)
		}
		if !validName(part) {
			return "", "", errBadKey
		}
	}
	at := strings.LastIndexByte(key, '/') + 1
	return key[:at], key[at:], nil
}

// A file is an open file or directory.
type file struct{ *os.File }

func (f file) fd() int { return int(f.Fd()) }

func openPath(path string, flags int) (file, error) {
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return file{}, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return file{os.NewFile(uintptr(fd), path)}, nil
}

// dup gives another descriptor of the file. It fails if the file has been closed.
func (f file) dup() (file, error) {
	raw, err := f.SyscallConn()
	if err != nil {
		return file{}, err
	}
	var fd int
	closed := raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) })
	if err := cmp.Or(closed, err); err != nil {
		return file{}, err
	}
	return file{os.NewFile(uintptr(fd), f.Name())}, nil
}

// open opens a path below a directory; "" is the directory itself. The kernel refuses all symbolic links on the way.
func (f file) open(path string, flags int) (file, error) {
	how := unix.OpenHow{Flags: uint64(flags | unix.O_CLOEXEC), Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS}
	if flags&unix.O_TMPFILE == unix.O_TMPFILE || flags&unix.O_CREAT != 0 {
		how.Mode = 0o666
	}
	fd, err := unix.Openat2(f.fd(), cmp.Or(path, "."), &how)
	for attempt := 1; err == unix.ESTALE && attempt < maxAttempts; attempt++ { // another node has replaced it
		fd, err = unix.Openat2(f.fd(), cmp.Or(path, "."), &how)
	}
	if err != nil {
		return file{}, &os.PathError{Op: "open", Path: path, Err: err}
	}
	if flags&unix.O_NONBLOCK != 0 {
		_ = unix.SetNonblock(fd, false) // otherwise Go would poll the file
	}
	return file{os.NewFile(uintptr(fd), path)}, nil
}

// makeDirs opens a directory of the bucket with O_PATH, and first creates what is missing of it.
func (r *request) makeDirs(path string) (file, error) {
	dir, err := r.bucket.open(path, unix.O_PATH|unix.O_DIRECTORY)
	if path == "" || !errors.Is(err, unix.ENOENT) {
		return dir, err
	}
	above, name := parentOf(path)
	parent, err := r.makeDirs(above)
	if err != nil {
		return file{}, err
	}
	defer parent.Close()
	if err := unix.Mkdirat(parent.fd(), name, 0o777); err == nil {
		r.made = append(r.made, path)
	} else if err != unix.EEXIST {
		return file{}, err
	}
	return parent.open(name, unix.O_PATH|unix.O_DIRECTORY)
}

// parentOf splits the path of a directory.
func parentOf(dir string) (parent, name string) {
	dir = strings.TrimSuffix(dir, "/")
	at := strings.LastIndexByte(dir, '/') + 1
	return dir[:at], dir[at:]
}

// stat describes an entry of a directory, or with "" the file itself.
func (f file) stat(name string) (st unix.Stat_t, err error) {
	err = unix.Fstatat(f.fd(), name, &st, unix.AT_SYMLINK_NOFOLLOW|unix.AT_EMPTY_PATH)
	return st, err
}

func isRegular(st unix.Stat_t) bool { return st.Mode&unix.S_IFMT == unix.S_IFREG }
func isDir(st unix.Stat_t) bool     { return st.Mode&unix.S_IFMT == unix.S_IFDIR }

// procPath names the file for calls that do not take a descriptor, or none with O_PATH.
func (f file) procPath() string { return "/proc/self/fd/" + strconv.Itoa(f.fd()) }

// xattr reads an extended attribute; it is nil if there is none.
func (f file) xattr(name string) ([]byte, error) {
	for size := 1 << 10; ; size = maxXattrBytes {
		value := make([]byte, size)
		switch n, err := unix.Getxattr(f.procPath(), name, value); {
		case err == nil:
			return value[:n], nil
		case err == unix.ENODATA || err == unix.EOPNOTSUPP:
			return nil, nil
		case err != unix.ERANGE || size == maxXattrBytes:
			return nil, err
		}
	}
}

// setXattr sets an extended attribute, or with nil removes it.
func (f file) setXattr(name string, value []byte) error {
	if value != nil {
		return unix.Setxattr(f.procPath(), name, value, 0)
	}
	if err := unix.Removexattr(f.procPath(), name); err != unix.ENODATA {
		return err
	}
	return nil
}

// loadJSON reads an attribute. Users can write anything to it, so one that cannot be parsed counts as missing.
func loadJSON[T any](f file, name string) (T, error) { return parseJSON[T](f.xattr(name)) }

func parseJSON[T any](text []byte, err error) (value T, _ error) {
	if json.Unmarshal(text, &value) != nil {
		return *new(T), err
	}
	return value, nil
}

func storeJSON[T any](f file, name string, value T) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return f.setXattr(name, text)
}

// syncDir makes the changes to a directory durable, also with write-back. The user may not be allowed to read it.
func (r *request) syncDir(dir file) error {
	err := dir.syncPath()
	if errors.Is(err, unix.EACCES) {
		err = r.asServer(dir.syncPath)
	}
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESTALE) { // another request has removed it
		err = r.asServer(r.data.syncPath)
	}
	return err
}

func (f file) syncPath() error {
	dir, err := f.open("", unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Sync()
}
