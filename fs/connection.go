package fs

import (
	"cmp"
	"maps"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/internal/mounts"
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
	opIoctl     = 39
	opPoll      = 40
	opTmpfile   = 51

	cloneDevice = 0x8004e500 // FUSE_DEV_IOC_CLONE
)

// A connection serves a FUSE device that somebody else keeps open. Unlike a fuse.Server it can go on where another has
// stopped.
type connection struct {
	device     *os.File
	raw        syscall.RawConn
	server     *fuse.ProtocolServer
	maxReaders int
	rootID     uint32               // the caller with this uid or gid is root: see idMap
	first      func(inherited bool) // see start; nil once it was called
	polling

	served sync.WaitGroup
	files  atomic.Int64  // that are open
	ended  chan struct{} // closed when the kernel has ended the connection
	end    func()

	spares      atomic.Int32  // goroutines that wait for wakeSpare
	wakeSpare   chan struct{} // makes one of them a reader
	sparesEnded chan struct{} // closed by endSpares
	endSpares   func()

	mu      sync.Mutex
	readers int
	paused  bool
	epolls  []readerEpoll
	idle    *os.File // on which a reader waits in Go's poller
	pending map[uint64]pendingRequest
	parked  map[uint64]*parkedRequest
}

// A pendingRequest is being served.
type pendingRequest struct {
	interrupted bool // by the kernel
	recalled    bool // it was interrupted in order to be parked

	opcode, thread uint32
	node           uint64
}

func bytesOf[T any](v *T) []byte { return unsafe.Slice((*byte)(unsafe.Pointer(v)), unsafe.Sizeof(*v)) }

func headerOf(request []byte) *fuse.InHeader { return (*fuse.InHeader)(unsafe.Pointer(&request[0])) }

// connect reads from a clone of device: when that is closed, however, the kernel fails what was read from it and not
// answered. If an earlier daemon has left its clone, that is used, because only it can answer the parked requests.
func connect(device int, saved *savedService, server *fuse.ProtocolServer) (c *connection, err error) {
	var fd int
	if saved != nil && len(saved.Parked) > 0 {
		fd = saved.clone
	} else if fd, err = cloneOf(device); err != nil {
		return nil, err
	}
	// Go's poller must not know the descriptor, and takes only one that is non-blocking when it is given to os.
	err = unix.SetNonblock(fd, false)
	file := os.NewFile(uintptr(fd), "/dev/fuse")
	if err = cmp.Or(err, unix.SetNonblock(fd, true)); err != nil {
		_ = file.Close()
		return nil, err
	}
	c = &connection{
		device: file, server: server, maxReaders: min(max(runtime.GOMAXPROCS(0), 2), 16) + 1,
		ended: make(chan struct{}), pending: map[uint64]pendingRequest{}, parked: map[uint64]*parkedRequest{},
	}
	c.end = sync.OnceFunc(func() { close(c.ended) })
	c.wakeSpare, c.sparesEnded = make(chan struct{}), make(chan struct{})
	c.endSpares = sync.OnceFunc(func() { close(c.sparesEnded) })
	c.raw, err = c.device.SyscallConn()
	return c, err
}

func cloneOf(device int) (int, error) {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	if err = unix.IoctlSetPointerInt(fd, cloneDevice, device); err != nil {
		_ = unix.Close(fd)
	}
	return fd, err
}

// start begins to serve, with the requests that an earlier daemon has parked. If first is set, it is told before the
// first request whether an earlier daemon has served the connection.
func (c *connection) start(saved *savedService, first func(inherited bool)) {
	if saved != nil {
		c.files.Store(saved.Files)
		for _, p := range saved.Parked {
			c.replay(p)
		}
	}
	c.first = first
	c.served.Go(c.serve)
}

func (c *connection) connected() (is bool) {
	_ = c.raw.Control(func(fd uintptr) { is = mounts.Connected(int(fd)) })
	return is
}

func (c *connection) close() {
	c.endSpares()
	c.pause()
	c.mu.Lock()
	c.closeEpollsLocked()
	c.mu.Unlock()
	_ = c.device.Close() // nothing is buffered
}

// invalidate is fuse.Server.InodeNotify, which a ProtocolServer cannot send.
func (c *connection) invalidate(node uint64, off, length int64) fuse.Status {
	var m struct {
		header fuse.OutHeader
		body   fuse.NotifyInvalInodeOut
	}
	m.header = fuse.OutHeader{Length: uint32(unsafe.Sizeof(m)), Status: -fuse.NOTIFY_INVAL_INODE}
	m.body = fuse.NotifyInvalInodeOut{Ino: node, Off: off, Length: length}
	err := c.send(bytesOf(&m))
	if err == unix.EINVAL || err == unix.ENODEV { // the mount has ended
		return fuse.ENOENT
	}
	return fuse.ToStatus(err)
}

func (c *connection) send(message []byte) (err error) {
	err = unix.EBADF
	_ = c.raw.Control(func(fd uintptr) { _, err = unix.Write(int(fd), message) })
	return err
}

// interrupt does what FUSE_INTERRUPT does. It returns false if the server does not know the request, or has
// interrupted it before.
func (c *connection) interrupt(unique uint64) bool {
	request := fuse.InterruptIn{InHeader: fuse.InHeader{Opcode: opInterrupt}, Unique: unique}
	n, _ := c.server.HandleRequest([][]byte{bytesOf(&request)}, [][]byte{make([]byte, 256)})
	return n == 0
}

// admitLocked notes a request as pending, unless it only interrupts a parked one or a poll.
func (c *connection) admitLocked(h *fuse.InHeader) bool {
	if h.Opcode == opInterrupt {
		unique := (*fuse.InterruptIn)(unsafe.Pointer(h)).Unique
		if p := c.parked[unique]; p != nil {
			p.Interrupted = true
			return false
		}
		if p, ok := c.pending[unique]; p.opcode == opPoll {
			return false // go-fuse does not know it, and would have the kernel repeat the interrupt without a pause
		} else if ok {
			p.interrupted = true
			c.pending[unique] = p
		}
	}
	c.pending[h.Unique] = pendingRequest{opcode: h.Opcode, thread: h.Pid, node: h.NodeId}
	return true
}

// answer serves a pending request.
func (c *connection) answer(request []byte) {
	h := headerOf(request)
	if isOpen(h) {
		c.opens.Add(1)
		defer c.opens.Add(-1)
		if c.parkOpen(request) {
			return
		}
	}
	if h.Uid == c.rootID {
		h.Uid = 0
	}
	if h.Gid == c.rootID {
		h.Gid = 0
	}
	if h.Opcode == opPoll && c.poll != nil {
		c.answerPoll(h)
		return
	}
	size := headerBytes
	switch h.Opcode {
	case opRead, opReadDir:
		size += int((*fuse.ReadIn)(unsafe.Pointer(h)).Size)
	case opGetXattr, opListXattr:
		size += int((*fuse.GetXAttrIn)(unsafe.Pointer(h)).Size)
	case opIoctl:
		size += int((*fuse.IoctlIn)(unsafe.Pointer(h)).OutSize)
	}
	buf := borrow(size)
	defer buf.giveBack()
	answer := buf.bytes
	out := (*fuse.OutHeader)(unsafe.Pointer(&answer[0]))
	n, st := c.server.HandleRequest([][]byte{request}, [][]byte{answer})
	if st != fuse.OK {
		*out = fuse.OutHeader{Length: uint32(unsafe.Sizeof(*out)), Status: -int32(st), Unique: h.Unique}
		n = int(out.Length)
	}
	switch h.Opcode {
	case opOpen, opCreate, opTmpfile:
		if out.Status == 0 {
			c.files.Add(1)
		}
	case opRelease:
		c.files.Add(-1)
	}
	if n > 0 && out.Status == -int32(fuse.EINTR) && c.park(request) {
		return
	}
	if n > 0 {
		_ = c.send(answer[:n]) // it fails if nobody waits for it any more
	}
	c.finish(h)
}

func (c *connection) finish(h *fuse.InHeader) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.pending, h.Unique)
}

// stop takes no more requests, and interrupts those that block.
func (c *connection) stop() {
	c.pause()
	c.endSpares()
	done := make(chan struct{})
	go func() {
		c.served.Wait()
		close(done)
	}()
	for {
		c.mu.Lock()
		pending := slices.Collect(maps.Keys(c.pending))
		c.mu.Unlock()
		for _, unique := range pending {
			c.interrupt(unique)
		}
		select {
		case <-done:
			return
		case <-time.After(20 * time.Millisecond):
		}
	}
}
