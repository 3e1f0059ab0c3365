// Package autofs is the daemon's end of the kernel's automounter, in protocol 5 (Documentation/filesystems/autofs.rst
// of Linux). It mounts nothing itself. The kernel takes the caller's whole process group for the daemon: its lookups
// cause no requests, and only it may create files.
package autofs

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// FSType is the type of such a filesystem.
const FSType = "autofs"

// The requests of ioctl(2), from linux/auto_fs.h.
const (
	iocReady = 0x9360
	iocFail  = 0x9361
)

// An FS is one automount point. Once it is closed, the lookups that would cause a request fail with ENOENT.
type FS struct {
	// Root is its top directory, also while something is mounted on that.
	Root *os.File
	// Direct says that a request is for the top directory, and not for a name in it.
	Direct   bool
	requests *os.File
}

// New returns one with a descriptor of its mount, which is attached nowhere.
func New(direct bool) (_ *FS, mount int, err error) {
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		return nil, 0, err
	}
	defer unix.Close(pipe[1])
	_ = unix.SetNonblock(pipe[0], true)
	fs := &FS{Direct: direct, requests: os.NewFile(uintptr(pipe[0]), FSType)}
	if mount, err = create(pipe[1], direct); err != nil {
		fs.Close()
		return nil, 0, fmt.Errorf("mount autofs: %w", err)
	}
	root, err := unix.Openat(mount, ".", unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		fs.Close()
		_ = unix.Close(mount)
		return nil, 0, err
	}
	fs.Root = os.NewFile(uintptr(root), FSType)
	return fs, mount, nil
}

func create(pipe int, direct bool) (mount int, _ error) {
	config, err := unix.Fsopen(FSType, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer unix.Close(config)
	kind := "indirect"
	if direct {
		kind = "direct"
	}
	set := func(key, value string) error { return unix.FsconfigSetString(config, key, value) }
	err = cmp.Or(set("source", "dc"), set("fd", strconv.Itoa(pipe)), set("minproto", "5"), set("maxproto", "5"),
		unix.FsconfigSetFlag(config, kind), unix.FsconfigCreate(config))
	if err != nil {
		return 0, err
	}
	return unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV)
}

// A Request is a lookup that waits for [FS.Answer].
type Request struct {
	Name  string // empty if the filesystem is direct
	token uint32
}

// Next blocks until there is a request. It fails once the filesystem is closed or unmounted.
func (fs *FS) Next() (Request, error) {
	var packet struct { // struct autofs_v5_packet
		Version, Type       int32
		Token, Device       uint32
		Inode               uint64
		UID, GID, PID, TGID uint32
		Length              uint32
		Name                [unix.NAME_MAX + 1]byte
	}
	buf := make([]byte, 2*binary.Size(packet)) // the kernel adds padding, and one read takes one packet
	n, err := fs.requests.Read(buf)
	if err == nil {
		_, err = binary.Decode(buf[:n], binary.NativeEndian, &packet)
	}
	if fs.Direct {
		return Request{token: packet.Token}, err
	}
	return Request{Name: unix.ByteSliceToString(packet.Name[:]), token: packet.Token}, err
}

// Answer lets the lookup go on. If nothing was found, that fails with ENOENT.
func (fs *FS) Answer(r Request, found bool) {
	call := uint(iocFail)
	if found {
		call = iocReady
	}
	if raw, err := fs.Root.SyscallConn(); err == nil { // or it is closed, and the kernel has answered
		_ = raw.Control(func(fd uintptr) { _ = unix.IoctlSetInt(int(fd), call, int(r.token)) })
	}
}

// Close fails the requests that wait.
func (fs *FS) Close() {
	const iocCatatonic = 0x9362
	if fs.Root != nil {
		_ = unix.IoctlSetInt(int(fs.Root.Fd()), iocCatatonic, 0)
		_ = fs.Root.Close()
	}
	_ = fs.requests.Close()
}
