package files

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/pkg/sftp"
	"golang.org/x/sys/unix"
)

// A file is an open file. It is not an os.File, which would poll the mount and refuse offsets with O_APPEND.
type file struct {
	fd          int
	mount, path string
	flags       sftp.FileOpenFlags
	seekable    bool
	synthetic   bool // it is in /dc, and not a plain file of /dc/data
	mayBlock    bool // its reads may wait for ever
	sshfs       bool // is the client

	// refused is the error of a write to a synthetic file, and fails all later changes. Clients send further writes
	// before they see it, and scp then truncates: that would submit the end of a spec, or empty a row.
	refused   error
	explained bool // an error has been printed

	position position
	queue    queue
}

func openFile(r request, mount string) (*file, error) {
	var st unix.Stat_t
	if unix.Stat(r.path, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFIFO { // its open would hold up all requests
		return nil, fmt.Errorf("%w on a named pipe", errors.ErrUnsupported)
	}
	fd, err := uninterrupted(func() (int, error) { return unix.Open(r.path, openFlags(r.flags), r.mode(0o666)) })
	if err != nil {
		return nil, err
	}
	// Clients do not name themselves, but only sshfs sends a mode for a file that it does not create.
	f := &file{fd: fd, mount: mount, path: r.path, flags: r.flags, sshfs: r.has.Permissions && !r.flags.Creat}
	_, err = unix.Seek(fd, 0, io.SeekCurrent)
	f.seekable = err == nil
	resolved, err := os.Readlink(f.procPath())
	f.synthetic = err != nil || isSynthetic(resolved, mount)                 // in doubt it only costs speed
	f.mayBlock = !f.seekable || f.synthetic && r.flags.Write && st.Size == 0 // a stream, or perhaps a clone file
	return f, nil
}

func openFlags(f sftp.FileOpenFlags) int {
	flags := unix.O_CLOEXEC | unix.O_NOCTTY
	for flag, set := range map[int]bool{
		unix.O_RDWR: f.Write && f.Read, unix.O_WRONLY: f.Write && !f.Read, unix.O_APPEND: f.Append,
		unix.O_CREAT: f.Creat, unix.O_TRUNC: f.Trunc, unix.O_EXCL: f.Excl,
	} {
		if set {
			flags |= flag
		}
	}
	return flags
}

func isSynthetic(path, mount string) bool {
	rest, inMount := strings.CutPrefix(path, mount+"/")
	return inMount && (!strings.HasPrefix(rest, "data/") || strings.Contains(rest, "/.dc/"))
}

// uninterrupted repeats a call whose wait was ended by a signal, such as the Go runtime's SIGURG.
func uninterrupted(call func() (int, error)) (int, error) {
	for {
		if n, err := call(); !errors.Is(err, unix.EINTR) {
			return max(n, 0), err
		}
	}
}

// procPath names the file even after a rename.
func (f *file) procPath() string { return "/proc/self/fd/" + strconv.Itoa(f.fd) }

// run carries out a request. The reply to a read is in buf.
func (f *file) run(r request, buf *buffer) packet {
	var err error
	began := time.Now()
	switch {
	case r.kind == typeRead:
		return f.read(r, buf)
	case r.kind == typeFstat:
		return f.stat(r)
	case r.kind == typeClose:
		err = f.close()
	case f.refused != nil:
		err = f.refused
	case r.kind == typeWrite:
		err = f.write(r.data, r.offset)
	case r.kind == typeFsetstat:
		err = f.setAttrs(r)
	case r.extension == extensionFsync:
		err = unix.Fsync(f.fd)
	}
	if err != nil && !f.explained {
		f.explained = true
		explain(f.mount, f.path, err, began)
	}
	return r.status(err)
}

func (f *file) read(r request, buf *buffer) packet {
	const start = headerBytes + lengthBytes
	read := f.readFull
	if f.mayBlock {
		read = f.readStream
	}
	n, err := read(buf[start:start+r.length], r.offset)
	if err != nil || n == 0 && r.length > 0 {
		return r.status(cmp.Or(err, io.EOF))
	}
	copy(buf[:], newPacket(typeData, r.id).uint32(uint32(n)))
	return buf[:start+n]
}

// readFull stops short only at the end of the file, because that is what sshfs takes a short read for.
func (f *file) readFull(dst []byte, offset int64) (total int, _ error) {
	for total < len(dst) {
		n, err := f.readOnce(dst[total:], offset+int64(total))
		if n == 0 {
			return total, err
		}
		total += n
	}
	return total, nil
}

func (f *file) readOnce(dst []byte, offset int64) (int, error) {
	return uninterrupted(func() (int, error) {
		if f.seekable {
			return unix.Pread(f.fd, dst, offset)
		}
		return unix.Read(f.fd, dst)
	})
}

func (f *file) write(data []byte, offset int64) error {
	for len(data) > 0 {
		n, err := uninterrupted(func() (int, error) {
			if f.seekable && !f.flags.Append {
				return unix.Pwrite(f.fd, data, offset)
			}
			return unix.Write(f.fd, data)
		})
		if n == 0 {
			err = cmp.Or(err, io.ErrShortWrite)
			if f.synthetic {
				f.refused = err
			}
			return err
		}
		data, offset = data[n:], offset+int64(n)
	}
	return nil
}

func (f *file) stat(r request) packet {
	var st unix.Stat_t
	if err := unix.Fstat(f.fd, &st); err != nil {
		return r.status(err)
	}
	const sizeOwnerModeAndTimes = 0xf
	p := newPacket(typeAttrs, r.id).uint32(sizeOwnerModeAndTimes).uint64(uint64(st.Size))
	return p.uint32(st.Uid).uint32(st.Gid).uint32(st.Mode).uint32(uint32(st.Atim.Sec)).uint32(uint32(st.Mtim.Sec))
}

// setAttrs sets the owner before the mode, since chown clears the set-user-ID bit.
func (f *file) setAttrs(r request) (err error) {
	if r.has.Size {
		err = unix.Ftruncate(f.fd, int64(r.attrs.Size))
	}
	if err == nil && r.has.UidGid {
		err = unix.Fchown(f.fd, int(r.attrs.UID), int(r.attrs.GID))
	}
	if err == nil && r.has.Permissions {
		err = unix.Fchmod(f.fd, r.mode(0))
	}
	if err == nil && r.has.Acmodtime {
		err = os.Chtimes(f.procPath(), r.attrs.AccessTime(), r.attrs.ModTime())
	}
	return err
}

func (f *file) close() error {
	if !f.synthetic || !f.flags.Write || f.refused != nil {
		return cmp.Or(f.refused, unix.Close(f.fd))
	}
	// The mount commits some files after close(2) has returned. For those of /dc/auth, fsync commits at once and
	// reports a refusal. For a job spec, a lookup waits for the commit, so that the session does not end before it.
	err := cmp.Or(unix.Fsync(f.fd), unix.Close(f.fd))
	_, _ = os.Stat(f.path)
	return err
}
