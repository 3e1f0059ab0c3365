package notifier

import (
	"encoding/binary"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// From linux/fuse.h. dc-shim does not link go-fuse.
const (
	notifyInode, notifyEntry = 2, 3
	expireOnly               = 1
	outHeaderBytes           = 16
	uniqueAt                 = 8 // in the header of a request
	maxRequestBytes          = 1<<20 + 4096
)

var order = binary.NativeEndian

// A device is a clone of a connection's descriptor. A close does not wait for a write, nor take its descriptor away.
type device struct{ file *os.File }

// newDevice takes a descriptor that blocks, which Go's poller therefore leaves alone.
func newDevice(fd int) device { return device{os.NewFile(uintptr(fd), "/dev/fuse")} }

func (d device) send(status int32, unique uint64, body []byte) error {
	m := order.AppendUint32(make([]byte, 0, outHeaderBytes+len(body)), uint32(outHeaderBytes+len(body)))
	m = append(order.AppendUint64(order.AppendUint32(m, uint32(status)), unique), body...)
	raw, err := d.file.SyscallConn()
	if err != nil {
		return err
	}
	if closed := raw.Control(func(fd uintptr) { _, err = unix.Write(int(fd), m) }); closed != nil {
		return closed
	}
	return err
}

// invalidate has the kernel ask again for the attributes of an inode. It never blocks.
func (d device) invalidate(inode uint64) {
	const noPages = ^uint64(0)
	// It fails only if the kernel has no such inode.
	_ = d.send(notifyInode, 0, order.AppendUint64(order.AppendUint64(order.AppendUint64(nil, inode), noPages), 0))
}

// expire has the kernel look names up again before it uses them. began is told which thread waits for the lock.
func (d device) expire(dir uint64, names [][]byte, began func(thread uint32)) (sent bool) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	began(uint32(unix.Gettid()))
	for _, name := range names {
		body := order.AppendUint32(order.AppendUint32(order.AppendUint64(nil, dir), uint32(len(name))), expireOnly)
		switch d.send(notifyEntry, 0, append(append(body, name...), 0)) {
		case nil, unix.ENOENT, unix.ENOTDIR: // the kernel has no such name
		case unix.EINVAL, unix.ENODEV: // the mount has ended
		default:
			return false
		}
	}
	return true
}

// failRequests answers all requests with an error. It returns when the connection has ended.
func (d device) failRequests() {
	buf := make([]byte, maxRequestBytes)
	for {
		if _, err := d.file.Read(buf); err != nil {
			return
		}
		_ = d.send(-int32(unix.ENOTCONN), order.Uint64(buf[uniqueAt:]), nil) // some take no answer
	}
}
