package mounter

import (
	"cmp"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// The mounter's own files are on a tmpfs, which becomes its root once it needs no program of the host.
const (
	site      = "/tmp"
	imageName = "image"
	mountName = "disk"
)

type mounter struct {
	connect func(fd int) Conn
	attach  func() (*loop, error) // gives the same device each time
	siteErr error
	aborted atomic.Bool

	buffered atomic.Bool // set before the device is attached

	mu sync.Mutex
	fs *filesystem // nil until it is mounted
}

// Main is the whole life of a mounter. connect takes a non-blocking socket.
func Main(connect func(fd int) Conn) int {
	var image unix.Statx_t
	err := unix.Statx(imageFD, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &image)
	if err != nil || image.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0 {
		fmt.Fprintln(os.Stderr, "dc-shim: dcd starts this program for each disk; do not run it by hand")
		return 2
	}
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGTERM)
	unix.CloseOnExec(controlFD)
	_ = unix.SetNonblock(controlFD, true)
	m := &mounter{connect: connect, siteErr: enterSite()}
	m.attach = sync.OnceValues(func() (*loop, error) { return attachImage(m.buffered.Load()) })
	control := connect(controlFD)
	for {
		var r Request
		fds, err := control.Receive(&r)
		if err != nil || len(fds) == 0 {
			m.abort()
			return 1
		}
		go m.serve(r, fds)
	}
}

// abort fails all I/O of the disk, also while its daemon is stopped, and ends this process and its children.
func (m *mounter) abort() {
	m.aborted.Store(true)
	if m.siteErr == nil {
		_ = unix.Unmount(imageName, unix.MNT_FORCE) // it aborts the connection before it finds the mount busy
	}
	_ = unix.Kill(-os.Getpid(), unix.SIGKILL)
}

func (m *mounter) serve(r Request, fds []int) {
	conn := m.connect(fds[0])
	defer conn.Close()
	if r.Op == Link {
		m.serveShim(conn, r.Owner, fds[1:])
		return
	}
	reply, err := m.do(r.Op)
	if m.aborted.Load() { // an error would be taken for one of the file system
		return
	}
	if err != nil {
		reply.Err = err.Error()
	}
	_ = conn.Send(reply) // the daemon may have stopped waiting
}

func (m *mounter) do(op Op) (reply Reply, _ error) {
	if m.siteErr != nil {
		return reply, fmt.Errorf("mount the image below %s: %v", site, m.siteErr)
	}
	if op == MountBuffered {
		m.buffered.Store(true)
		op = MountReadOnly
	}
	device, err := m.attach()
	switch fs := m.mounted(); {
	case err != nil:
	case fs == nil && op == Format:
		err = device.format()
	case fs == nil && op == Mount:
		reply.Note, err = m.mount(device)
	case fs == nil && op == MountReadOnly:
		err = m.mountReadOnly(device)
	case fs != nil && fs.readOnly && op == Sync:
	case fs != nil && fs.readOnly:
		err = fmt.Errorf("the mounter cannot %s a snapshot", op)
	case fs != nil && op == Grow:
		err = fs.grow()
	case fs != nil && op == Sync:
		err = fs.sync()
	case fs != nil && op == Measure:
		reply.Usage, err = fs.measure()
		reply.Untrimmed = fs.trimmer.problem()
	case fs != nil && op == Unmount:
		err = fs.unmount()
	default:
		err = fmt.Errorf("the mounter cannot %s now", op)
	}
	return reply, err
}

func (m *mounter) mounted() *filesystem {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.fs
}

func (m *mounter) mount(device *loop) (note string, err error) {
	if note, err = device.prepare(); err != nil {
		return "", err
	}
	fs, err := mountFilesystem(device)
	if err != nil {
		return "", err
	}
	return note, m.keep(fs)
}

// mountReadOnly first replays the journal. The daemon keeps those writes on this node.
func (m *mounter) mountReadOnly(device *loop) error {
	if _, err := device.check(); err != nil {
		return err
	}
	const flags = unix.MS_RDONLY | unix.MS_NOSUID | unix.MS_NODEV
	if err := unix.Mount(device.device.Name(), mountName, "ext4", flags, "errors=continue"); err != nil {
		return fmt.Errorf("mount ext4: %v; see the node's dmesg", err)
	}
	return m.keep(&filesystem{loop: device, readOnly: true})
}

// keep begins to serve a file system that has been mounted.
func (m *mounter) keep(fs *filesystem) error {
	m.mu.Lock()
	m.fs = fs
	m.mu.Unlock()
	// This namespace would otherwise keep the host's file systems from being unmounted.
	if err := unix.PivotRoot(".", "."); err != nil {
		return fmt.Errorf("leave the host's root: %v", err)
	}
	return unix.Unmount(".", unix.MNT_DETACH)
}

// serveShim answers a shim until it ends. users has the task's user namespace, if there is one.
func (m *mounter) serveShim(conn Conn, owner *Owner, users []int) {
	for _, fd := range users {
		defer unix.Close(fd)
	}
	for {
		var r Request
		if _, err := conn.Receive(&r); err != nil {
			return
		}
		if r.Op == Abort {
			m.abort()
		}
		mount, err := m.mounted().openVolume(owner, users)
		if err != nil {
			_ = conn.Send(Reply{Err: err.Error()}) // or the next Receive fails
			continue
		}
		_ = conn.Send(Reply{}, mount)
		_ = unix.Close(mount)
	}
}

// enterSite makes the site the working directory, with the image in it.
func enterSite() error {
	defer unix.Close(imageFD)
	steps := []func() error{
		func() error { return unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "") },
		func() error { return unix.Mount("dc", site, "tmpfs", 0, "mode=700") },
		func() error { return unix.Chdir(site) },
		func() error { return cmp.Or(os.Mkdir(mountName, 0o700), os.WriteFile(imageName, nil, 0o600)) },
		func() error {
			return unix.MoveMount(imageFD, "", unix.AT_FDCWD, imageName, unix.MOVE_MOUNT_F_EMPTY_PATH)
		},
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func attachImage(buffered bool) (*loop, error) {
	mode, flags := os.O_RDWR|unix.O_DIRECT, uint32(unix.LO_FLAGS_DIRECT_IO)
	if buffered {
		mode, flags = os.O_RDWR, 0
		widenReadAhead()
	}
	image, err := os.OpenFile(imageName, mode, 0)
	if err != nil {
		return nil, err
	}
	device, err := AttachLoop(image, os.O_RDWR, flags)
	if err != nil {
		return nil, fmt.Errorf("loop device: %v", err)
	}
	return &loop{image: image, device: device}, nil
}

// widenReadAhead comes before the image is opened. Programs read the files of a directory in any order, so the window
// has to be larger than most directories. If it fails, the first reads are only slower.
func widenReadAhead() {
	const readAheadKiB = "2048"
	var st unix.Stat_t
	if unix.Stat(imageName, &st) == nil {
		setting := fmt.Sprintf("/sys/class/bdi/%d:%d/read_ahead_kb", unix.Major(st.Dev), unix.Minor(st.Dev))
		_ = os.WriteFile(setting, []byte(readAheadKiB), 0)
	}
}
