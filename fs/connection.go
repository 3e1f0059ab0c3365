package fs

import (
	"bytes"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// From linux/fuse.h.
const (
	opOpen      = 14
	opRead      = 15
	opRelease   = 18
	opGetXattr  = 22
	opListXattr = 23
	opInit      = 26
	opReadDir   = 28
	opCreate    = 35
	opInterrupt = 36
	opTmpfile   = 51

	cloneDevice = 0x8004e500 // FUSE_DEV_IOC_CLONE
)

const headerBytes = 4096 // more than any request or answer has beside its data

// buffers hold the largest request or answer; smaller ones the most common.
var buffers = [...]struct {
	size int
	pool sync.Pool
}{{size: 2 * headerBytes}, {size: 128*dc.KiB + headerBytes}, {size: maxWriteBytes + headerBytes}}

func borrow(size int) (b []byte, giveBack func()) {
	i := 0
	for i < len(buffers)-1 && buffers[i].size < size {
		i++
	}
	p, ok := buffers[i].pool.Get().(*[]byte)
	if !ok {
		p = new(make([]byte, buffers[i].size))
	}
	return *p, func() { buffers[i].pool.Put(p) }
}

// A connection serves a FUSE device that somebody else keeps open. Unlike a fuse.Server it can go on where another has stopped, and while it is idle it has
// neither a thread nor a buffer.
type connection struct {
	device *os.File
	raw    syscall.RawConn
	server *fuse.ProtocolServer
	served sync.WaitGroup
	files  atomic.Int64         // that are open
	rootID uint32               // the caller with this uid or gid is root: see idMap
	first  func(inherited bool) // see start; nil once it was called

	mu      sync.Mutex
	pending map[uint64]struct{}
}

func bytesOf[T any](v *T) []byte { return unsafe.Slice((*byte)(unsafe.Pointer(v)), unsafe.Sizeof(*v)) }

// connect makes a clone of device: when that is closed, however, the kernel fails what was read from it and not answered.
func connect(device int, server *fuse.ProtocolServer, settings *fuse.InitIn, rootID uint32) (*connection, error) {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.IoctlSetPointerInt(fd, cloneDevice, device); err != nil {
		_ = unix.Close(fd)
		return nil, err
	}
	c := &connection{device: os.NewFile(uintptr(fd), "/dev/fuse"), server: server, pending: map[uint64]struct{}{}}
	c.rootID = rootID
	if c.raw, err = c.device.SyscallConn(); err != nil {
		return nil, err
	}
	c.pretend(bytesOf(settings)) // the kernel says it once, and the same on every connection
	return c, nil
}

// start begins to serve. Before the first request it tells first whether an earlier daemon has served the connection.
func (c *connection) start(first func(inherited bool)) {
	c.first = first
	c.served.Go(c.serve)
}

// invalidate is fuse.Server.InodeNotify, which a ProtocolServer cannot send.
func (c *connection) invalidate(node uint64, off, length int64) fuse.Status {
	var m struct {
		header fuse.OutHeader
		body   fuse.NotifyInvalInodeOut
	}
	m.header = fuse.OutHeader{Length: uint32(unsafe.Sizeof(m)), Status: -fuse.NOTIFY_INVAL_INODE}
	m.body = fuse.NotifyInvalInodeOut{Ino: node, Off: off, Length: length}
	var err error = unix.EBADF
	_ = c.raw.Control(func(fd uintptr) { _, err = unix.Write(int(fd), bytesOf(&m)) })
	if err == unix.EINVAL || err == unix.ENODEV { // the task has ended, and its mount with it
		return fuse.ENOENT
	}
	return fuse.ToStatus(err)
}

// pretend hands the server a request that is not the kernel's.
func (c *connection) pretend(request []byte) {
	c.server.HandleRequest([][]byte{request}, [][]byte{make([]byte, 256)})
}

// serve takes one request, and answers it while another goroutine waits for the next.
func (c *connection) serve() {
	request := c.receive()
	if request == nil {
		return
	}
	h := (*fuse.InHeader)(unsafe.Pointer(&request[0]))
	if c.first != nil {
		c.first(h.Opcode != opInit)
		c.first = nil
	}
	if h.Uid == c.rootID {
		h.Uid = 0
	}
	if h.Gid == c.rootID {
		h.Gid = 0
	}
	c.mu.Lock()
	c.pending[h.Unique] = struct{}{}
	c.mu.Unlock()
	c.served.Go(c.serve)
	size := headerBytes
	switch h.Opcode {
	case opRead, opReadDir:
		size += int((*fuse.ReadIn)(unsafe.Pointer(h)).Size)
	case opGetXattr, opListXattr:
		size += int((*fuse.GetXAttrIn)(unsafe.Pointer(h)).Size)
	}
	answer, giveBack := borrow(size)
	defer giveBack()
	n, st := c.server.HandleRequest([][]byte{request}, [][]byte{answer})
	if st != fuse.OK {
		n = copy(answer, bytesOf(&fuse.OutHeader{Length: uint32(unsafe.Sizeof(fuse.OutHeader{})), Status: -int32(st), Unique: h.Unique}))
	}
	switch h.Opcode {
	case opOpen, opCreate, opTmpfile:
		if (*fuse.OutHeader)(unsafe.Pointer(&answer[0])).Status == 0 {
			c.files.Add(1)
		}
	case opRelease:
		c.files.Add(-1)
	}
	if n > 0 { // it fails if nobody waits for it any more
		_ = c.raw.Control(func(fd uintptr) { _, _ = unix.Write(int(fd), answer[:n]) })
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.pending, h.Unique)
}

// receive gives nil when the connection has ended, or is being left.
func (c *connection) receive() (request []byte) {
	_ = c.raw.Read(func(fd uintptr) bool {
		buf, giveBack := borrow(maxWriteBytes + headerBytes)
		defer giveBack()
		n, err := unix.Read(int(fd), buf)
		for err == unix.EINTR || err == unix.ENOENT {
			n, err = unix.Read(int(fd), buf)
		}
		if n > 0 {
			request = bytes.Clone(buf[:n])
		}
		return err != unix.EAGAIN
	})
	return request
}

// stop takes no more requests, and interrupts those that block.
func (c *connection) stop() {
	_ = c.device.SetReadDeadline(time.Now())
	done := make(chan struct{})
	go func() {
		c.served.Wait()
		close(done)
	}()
	for {
		select {
		case <-done:
			return
		case <-time.After(20 * time.Millisecond):
		}
		c.mu.Lock()
		pending := slices.Collect(maps.Keys(c.pending))
		c.mu.Unlock()
		for _, unique := range pending {
			c.pretend(bytesOf(&fuse.InterruptIn{InHeader: fuse.InHeader{Opcode: opInterrupt}, Unique: unique}))
		}
	}
}
