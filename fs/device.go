package fs

import (
	"bytes"
	"errors"
	"path/filepath"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/fusecheck"
	"missingos/fs/internal/mounts"
	"missingos/srv/dc"
)

// A Device is the kernel's side of a mount, which lasts for as long as some process holds its descriptor.
type Device struct {
	FD         int
	Path       string
	Connection string // its number below /sys/fs/fuse/connections
	// Request and Answer are those of FUSE_INIT, which the kernel sends only once.
	Request, Answer []byte
}

// WithDevice calls use, during which the mount's descriptor stays open. It fails if the mount has ended.
func (m *Mounted) WithDevice(use func(Device) error) error {
	m.closing.Lock()
	defer m.closing.Unlock()
	if m.closed {
		return dc.Errorf(dc.Unavailable, "keep", m.path, "the mount has ended")
	}
	return use(m.device)
}

func (m *Mounted) closeDevice() {
	m.closing.Lock()
	defer m.closing.Unlock()
	m.closed = true
	_ = unix.Close(m.device.FD)
}

func (d Device) settings() *fuse.InitIn {
	settings := new(fuse.InitIn)
	copy(bytesOf(settings), d.Request)
	return settings
}

// remove fails the calls of the mount, unless it has clones, and unmounts it.
func (d Device) remove() {
	_ = unix.Close(d.FD)
	_ = mounts.Remove(d.Path, d.Connection) // or it is found as a dead mount
}

// negotiate gives FUSE_INIT to a server, and returns its answer.
func negotiate(server *fuse.ProtocolServer, request []byte) []byte {
	answer := make([]byte, 256)
	n, _ := server.HandleRequest([][]byte{request}, [][]byte{answer})
	return answer[:n]
}

// takeOver makes the mount of an earlier daemon this one's, or removes it.
func (m *Mounted) takeOver(d Device, server *fuse.ProtocolServer) bool {
	var why string
	path, _ := resolve(m.cfg.Mountpoint)
	switch {
	case path != d.Path:
		why = "the mount point has changed"
	case !mounts.IsAt(path, d.Connection) || !mounts.Connected(d.FD):
		why = "it was unmounted or aborted"
	case !sameTerms(negotiate(server, d.Request), d.Answer):
		why = "this version needs other FUSE options"
	default:
		m.device = d
		return true
	}
	m.log.Warn("the mount of the previous daemon cannot be taken over, so its open files fail", "why", why)
	if fd, ok := m.cfg.Inherited.TakeDescriptor(ownName); ok {
		_ = unix.Close(fd)
	}
	d.remove()
	return false
}

// sameTerms compares answers to FUSE_INIT, apart from the minor version, which follows the library's.
func sameTerms(a, b []byte) bool {
	const terms = unsafe.Sizeof(fuse.OutHeader{}) + unsafe.Offsetof(fuse.InitOut{}.MaxReadAhead)
	return len(a) > int(terms) && len(b) > int(terms) && bytes.Equal(a[terms:], b[terms:])
}

// attach makes a new mount.
func (m *Mounted) attach(server *fuse.ProtocolServer) error {
	path, err := prepare(m.cfg.Mountpoint, m.log)
	if err != nil {
		return err
	}
	d := Device{Path: path}
	if d.FD, err = mounts.Mount(path, maxWriteBytes); err != nil {
		return dc.Errorf(dc.Unavailable, "mount", path, "%w", fusecheck.Explain(path, err))
	}
	d.Connection, _ = mounts.ConnectionAt(path)
	buf := borrow(maxWriteBytes + headerBytes)
	defer buf.giveBack()
	n, err := readRequest(d.FD, buf.bytes)
	if err == nil {
		d.Request = bytes.Clone(buf.bytes[:n])
		d.Answer = negotiate(server, d.Request)
		_, err = unix.Write(d.FD, d.Answer)
	}
	if err != nil {
		d.remove()
		return dc.Errorf(dc.Internal, "mount", path, "FUSE_INIT: %w", err)
	}
	m.device = d
	return nil
}

// refusePolls makes the kernel send its first POLL, which go-fuse refuses, so that it never sends another. Otherwise a
// program that serves a mount and uses it could block Go's runtime on its own answer.
func refusePolls(path string) error {
	const name = ".go-fuse-epoll-hack" // which go-fuse answers itself
	var fd int
	var err error = unix.EINTR
	for errors.Is(err, unix.EINTR) {
		fd, err = unix.Open(filepath.Join(path, name), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	}
	if err != nil {
		return err
	}
	_, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN | unix.POLLPRI | unix.POLLOUT}}, 0)
	_ = unix.Close(fd) // nothing was written
	return nil
}
