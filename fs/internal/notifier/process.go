package notifier

import (
	"errors"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/leaseclock"
)

const (
	exitWait = 200 * time.Millisecond
	// maxSilence is how long the child may take to begin an expiry. After that it is killed.
	maxSilence = 2 * time.Second
)

// A Process is a notifier as its daemon sees it. It is safe for concurrent use, also after it has ended.
type Process struct {
	process *os.Process
	conn    *shim.Conn
	wake    *os.File
	memory  *memory
	ready   atomic.Bool
	exited  chan struct{}

	mu       sync.Mutex
	attached map[uint32]bool
	expiries map[uint64]*Expiry // nil once the child has gone
	last     uint64
}

// Start runs a notifier. command is that of dc-shim.
func Start(command []string) (_ *Process, err error) {
	memFD, err := unix.MemfdCreate("dc-long-entries", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	shared := os.NewFile(uintptr(memFD), "memory")
	defer shared.Close()
	if err := shared.Truncate(int64(memoryBytes)); err != nil {
		return nil, err
	}
	p := &Process{exited: make(chan struct{}), attached: map[uint32]bool{}, expiries: map[uint64]*Expiry{}}
	var mapped []byte
	if p.memory, mapped, err = mapMemory(memFD); err != nil {
		return nil, err
	}
	runtime.AddCleanup(p, func(mapped []byte) { _ = unix.Munmap(mapped) }, mapped)
	wakeFD, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	p.wake = os.NewFile(uintptr(wakeFD), "wake")
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, errors.Join(err, p.wake.Close())
	}
	theirs := os.NewFile(uintptr(pair[1]), "daemon")
	defer theirs.Close()
	p.conn = shim.NewConn(pair[0])
	cmd := exec.Command(command[0], append(slices.Clone(command[1:]), Argument)...)
	cmd.Dir, cmd.Env, cmd.ExtraFiles = "/", []string{}, []*os.File{theirs, shared, p.wake}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // a Ctrl-Z must stop only the daemon
	if err := cmd.Start(); err != nil {
		return nil, errors.Join(err, p.wake.Close(), p.conn.Close())
	}
	p.process = cmd.Process
	go func() {
		defer close(p.exited)
		p.hear()
		_ = cmd.Wait()
	}()
	return p, nil
}

// hear returns when the child is of no more use.
func (p *Process) hear() {
	var hello reply
	_, err := p.conn.Receive(&hello)
	p.ready.Store(err == nil && hello.Version == version)
	for p.ready.Load() {
		var r reply
		if _, err := p.conn.Receive(&r); err != nil {
			break
		}
		p.mu.Lock()
		if e := p.expiries[r.ID]; e != nil && r.Thread != 0 {
			e.thread.Store(r.Thread)
		} else if e != nil {
			delete(p.expiries, r.ID)
			e.done <- r.Sent
		}
		p.mu.Unlock()
	}
	p.ready.Store(false)
	_, _ = p.conn.Close(), p.wake.Close()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range p.expiries {
		e.done <- false
	}
	p.expiries = nil
}

// Ready tells whether the child has started and not ended.
func (p *Process) Ready() bool { return p.ready.Load() }

// Ended tells whether it will never be ready again.
func (p *Process) Ended() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.expiries == nil
}

// Stop has the child exit. It waits only briefly, since an expiry may last until the mount is served again.
func (p *Process) Stop() {
	_ = p.conn.Close()
	select {
	case <-p.exited:
	case <-time.After(exitWait):
	}
}

func (p *Process) kill() { _, _ = p.process.Kill(), p.conn.Close() }

func (p *Process) send(r request, fds ...int) error {
	err := p.conn.Send(r, fds...)
	if err != nil {
		p.kill()
	}
	return err
}

// A Connection is a FUSE connection that a notifier knows.
type Connection struct {
	process *Process
	number  uint32
}

// Attach gives the child a clone of a connection's device, which stays the caller's.
func (p *Process) Attach(clone int) (*Connection, error) {
	c := &Connection{process: p}
	p.mu.Lock()
	for p.attached[c.number] {
		c.number++
	}
	if c.number < maxConnections {
		p.attached[c.number] = true
	}
	p.mu.Unlock()
	if c.number == maxConnections {
		return nil, errors.New("the notifier has too many connections")
	}
	return c, p.send(request{Op: opAttach, Connection: c.number}, clone)
}

// Detach has the child close the device.
func (c *Connection) Detach() {
	p := c.process
	c.GuardAfter(0)
	_ = p.send(request{Op: opDetach, Connection: c.number}) // or the child has gone
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.attached, c.number)
}

// Ready is that of its Process.
func (c *Connection) Ready() bool { return c.process.Ready() }

// Guard lists an inode in a slot, or none if it is 0.
func (c *Connection) Guard(slot uint32, inode uint64) {
	m := c.process.memory
	for used := m.used.Load(); used < slot && !m.used.CompareAndSwap(used, slot); {
		used = m.used.Load()
	}
	m.slots[slot].connection.Store(uint64(c.number))
	m.slots[slot].inode.Store(inode)
	runtime.KeepAlive(c.process)
}

// GuardAfter has the child invalidate the listed inodes after d, or with 0 never. It does not block.
func (c *Connection) GuardAfter(d time.Duration) {
	var deadline time.Duration
	if d != 0 {
		deadline = leaseclock.Now() + d
	}
	was := time.Duration(c.process.memory.connections[c.number].deadline.Swap(int64(deadline)))
	if d != 0 && was <= leaseclock.Now() { // the child has had nothing to wait for
		_, _ = c.process.wake.Write(order.AppendUint64(nil, 1)) // or it has gone
	}
	runtime.KeepAlive(c.process)
}

// Guarded is when the child last began to do that, if it has finished.
func (c *Connection) Guarded() time.Time {
	defer runtime.KeepAlive(c.process)
	if at := time.Duration(c.process.memory.connections[c.number].guarded.Load()); at != 0 {
		now := time.Now() // first, so that a delay makes the result earlier
		return now.Add(at - leaseclock.Now())
	}
	return time.Time{}
}

// An Expiry is a batch of notifications that is being sent.
type Expiry struct {
	process *Process // nil: this process sends them
	began   time.Time
	thread  atomic.Uint32 // that does; 0 until it has begun
	done    chan bool
}

func newExpiry(p *Process) *Expiry {
	return &Expiry{process: p, began: time.Now(), done: make(chan bool, 1)}
}

func bytesOf(names []string) (all [][]byte) {
	for _, name := range names {
		all = append(all, []byte(name))
	}
	return all
}

// Expire has the child expire names of a directory, which must fit into one message.
func (c *Connection) Expire(dir uint64, names []string) *Expiry {
	p := c.process
	e := newExpiry(p)
	p.mu.Lock()
	p.last++
	id := p.last
	if p.expiries == nil {
		e.done <- false
	} else {
		p.expiries[id] = e
	}
	p.mu.Unlock()
	_ = p.send(request{Op: opExpire, Connection: c.number, ID: id, Dir: dir, Names: bytesOf(names)}) // hear ends e
	return e
}

// ExpireHere is Expire for a daemon that cannot have a notifier. It closes clone.
func ExpireHere(clone int, dir uint64, names []string) *Expiry {
	e, d := newExpiry(nil), newDevice(clone)
	go func() {
		sent := d.expire(dir, bytesOf(names), e.thread.Store)
		_ = d.file.Close()
		e.done <- sent
	}()
	return e
}

// Done gives true if all notifications were sent.
func (e *Expiry) Done() <-chan bool { return e.done }

// Blocked tells that the sender waits for the directory's lock. A child that is stopped is killed, which ends e.
func (e *Expiry) Blocked() bool {
	thread := e.thread.Load()
	status := caller.StatusOf(thread)
	if e.process != nil && (thread == 0 || status.Stopped() == caller.Yes) && time.Since(e.began) > maxSilence {
		e.process.kill()
	}
	return status.Uninterruptible() == caller.Yes
}
