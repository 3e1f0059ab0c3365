package fs

import (
	"encoding/json"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dc/suspend"
	"missingos/srv/dc/work"
)

// A legacy is what a daemon leaves to the next of a task's connection.
type legacy struct {
	Handles  map[uint64]uint32
	Writable map[uint64]uint64
	Crashed  bool // some daemon has served the connection and left nothing
}

// A kernelCacher lets the kernel cache its answers on a task's connection. datafs.FS is one, and describes the methods.
type kernelCacher interface {
	Attach(settings *fuse.InitIn, notify func(node uint64, off, length int64) fuse.Status, inherited, crashed bool)
	AwaitExpiry()
}

// A taskServer knows which task it serves, and ends one that has lost something. datafs.FS is one, and describes the
// methods.
type taskServer interface {
	BeginTask(g *synth.Guest, handedOver bool)
	SetAttempt(*work.Attempt)
	SetLease(deadline time.Duration)
	LoseDescriptor()
}

// Serve shows the tree to a task, on a FUSE device that is mounted for it and stays the caller's (docs/design/jobs.md#shims). left is what Close gave in an earlier daemon,
// if anything. tie is called with true before the task gets its first lock, and with false when it has closed all files that it has locked.
func (m *Mounted) Serve(device int, g *synth.Guest, left []byte, tie func(bool) error) (*Served, error) {
	var state legacy
	handedOver := json.Unmarshal(left, &state) == nil
	if !handedOver {
		state = legacy{Writable: map[uint64]uint64{}, Crashed: true}
	}
	door := synth.NewGuestDoor(m.cfg.Node, m.log, g)
	door.SetAuth(synth.AuthConfig{Auth: m.cfg.Auth, Worker: m.cfg.Worker})
	m.dog.guard(door)
	timers := new(atomic.Pointer[suspend.Timers])
	door.Timers = func(uint32) *suspend.Timers { return timers.Load() }
	root := newRoot(m.cfg, door)
	if len(g.Grants) > 0 {
		root = grantedRoot(door, root, g.Grants)
	}
	d, leave := &dispatch{synth: synth.NewServer(door, root), control: m.cfg.DataControl, dog: m.dog}, func() map[uint64]uint32 { return nil }
	d.rootTTL = rootTTL
	if m.cfg.DataGuest != nil {
		d.data, leave = m.cfg.DataGuest(door, state.Handles)
	}
	var tree fuse.RawFileSystem = d
	task, _ := d.data.(taskServer)
	if task != nil {
		task.BeginTask(g, handedOver)
	}
	if len(g.Grants) > 0 {
		granted := newGrants(d, g, state.Writable)
		if task != nil && g.Adopted && state.Crashed {
			granted.afterCrash(task.LoseDescriptor)
		}
		tree = granted
	}
	if task != nil && !g.Adopted && len(g.Volumes) > 0 {
		tree = newVolumeRoots(tree, d.data, g.Volumes)
	}
	if task != nil && g.Adopted {
		tree = &deadHandles{RawFileSystem: tree, dispatch: d, below: m.firstHandle, used: task.LoseDescriptor}
	}
	if g.RootID != 0 {
		tree = &idMap{tree, g.RootID}
	}
	options := mountOptions(m.cfg, m.log)
	t := &ties{RawFileSystem: tree, synth: d.synth, tie: tie, held: map[tied]bool{}}
	traced := newTracer(t, m.cfg.Spans, door, d.synth)
	traced.guest = g
	c, err := connect(device, fuse.NewProtocolServer(traced, options), m.server.KernelSettings(), g.RootID)
	if err != nil {
		return nil, dc.Errorf(dc.Internal, "mount", g.Job, "%v", err)
	}
	s := &Served{c, door, timers, d.synth, leave, state, traced, m.views.add(d, traced), task}
	c.start(func(inherited bool) {
		s.state.Crashed = inherited && state.Crashed
		if data, ok := d.data.(kernelCacher); ok {
			data.Attach(m.server.KernelSettings(), c.invalidate, inherited, s.state.Crashed)
		}
	})
	return s, nil
}

// Served is the tree of a task.
type Served struct {
	connection *connection
	door       *synth.Door
	timers     *atomic.Pointer[suspend.Timers]
	synth      *synth.Server
	leave      func() map[uint64]uint32
	state      legacy
	tracer     *tracer
	unlist     func()
	task       taskServer // nil without /dc/data
}

// SetAttempt says which attempt of a task uses the tree from now on. Nil, also after Close, says that it has ended.
func (s *Served) SetAttempt(a *work.Attempt) {
	if s.task != nil {
		s.task.SetAttempt(a)
	}
}

// SetLease says until when that task may change files, as a time since boot.
func (s *Served) SetLease(deadline time.Duration) {
	s.door.SetLease(deadline)
	if s.task != nil {
		s.task.SetLease(deadline)
	}
}

// SetTask says whose trace the following operations belong to. Tasks of one job may use a tree one after the other.
func (s *Served) SetTask(t *span.Task) { s.tracer.task.Store(t) }

// SetTimers says whose timers the following operations use.
func (s *Served) SetTimers(t *suspend.Timers) { s.timers.Store(t) }

// Idle tells whether every file that was opened has been released, and so has had all its effects.
func (s *Served) Idle() bool { return s.connection.files.Load() == 0 }

// Close ends the service, and gives what the next daemon needs to go on with it.
func (s *Served) Close() (left []byte) {
	s.door.EndWaits()
	s.unlist()
	s.connection.stop()
	defer s.connection.device.Close() // leave notifies the kernel
	s.state.Handles = s.leave()       // first: it may have been written under a lock of /dc/lock
	s.synth.Close()
	left, _ = json.Marshal(s.state)
	return left
}

// ties tells when a task has something that ends with this daemon without its noticing: a lock, or a file of /dc/lock that may be ephemeral.
type ties struct {
	fuse.RawFileSystem
	synth *synth.Server
	tie   func(bool) error

	mu   sync.Mutex
	held map[tied]bool
}

type tied struct{ node, handle uint64 }

func (t *ties) hold(node, handle uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.held) == 0 && t.tie(true) != nil {
		return false
	}
	t.held[tied{node, handle}] = true
	return true
}

func (t *ties) SetLk(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	if in.Lk.Typ != unix.F_UNLCK && !t.hold(in.NodeId, in.Fh) {
		return fuse.Status(unix.ENOLCK)
	}
	return t.RawFileSystem.SetLk(cancel, in)
}

func (t *ties) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	if in.Lk.Typ != unix.F_UNLCK && !t.hold(in.NodeId, in.Fh) {
		return fuse.Status(unix.ENOLCK)
	}
	return t.RawFileSystem.SetLkw(cancel, in)
}

func (t *ties) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	st := t.RawFileSystem.Create(cancel, in, name, out)
	if st == fuse.OK && strings.HasPrefix(t.synth.Key(out.NodeId), "lock/") && !t.hold(out.NodeId, out.Fh) {
		return fuse.EIO // the connection is being closed, and the file with it
	}
	return st
}

func (t *ties) Release(cancel <-chan struct{}, in *fuse.ReleaseIn) {
	t.RawFileSystem.Release(cancel, in)
	t.mu.Lock()
	defer t.mu.Unlock()
	if h := (tied{in.NodeId, in.Fh}); t.held[h] {
		if delete(t.held, h); len(t.held) == 0 {
			_ = t.tie(false)
		}
	}
}
