package fs

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/span"
	"missingos/srv/dc/suspend"
	"missingos/srv/dc/work"
)

// A legacy is what a daemon leaves to the next of a task's connection.
type legacy struct {
	Handles  map[uint64]uint32
	Writable map[uint64]uint64
	Crashed  bool // some daemon has served the connection and left nothing
	// Saved names the open files in the handover.State, if they were left there instead of being closed.
	Saved string   `json:",omitempty"`
	Tied  []uint64 `json:",omitempty"` // the handles among those that the task must not lose unnoticed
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
	EndAfterCrash() error
	Lost(*work.Attempt) (reason string)
}

// Serve shows the tree to a task, on a FUSE device that is mounted for it and stays the caller's (docs/design/jobs.md#shims). left is what Close gave in an earlier daemon,
// if anything. tie is called with true before the task gets its first lock, and with false when it has closed all files that it has locked.
func (m *Mounted) Serve(device int, g *synth.Guest, left []byte, tie func(bool) error) (*Served, error) {
	var state legacy
	handedOver := json.Unmarshal(left, &state) == nil
	if !handedOver {
		state = legacy{Writable: map[uint64]uint64{}, Crashed: true}
	}
	saved, tied := takeService(m.cfg.Inherited, state.Saved), state.Tied
	if state.Saved != "" && saved == nil {
		handedOver, state.Crashed = false, true
	}
	state.Saved, state.Tied = "", nil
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
	if tree = withDropNames(tree, d.data); g.HasRange() {
		tree = &idMap{tree, rangeIDs{g}}
	} else if g.RootID != 0 {
		tree = &idMap{tree, swappedRoot(g.RootID)}
	}
	options := mountOptions(m.cfg, m.log)
	t := &ties{tie: tie, task: task, held: map[uint64]bool{}}
	hold := func(_ *fuse.InHeader, handle uint64) bool { return t.hold(handle) }
	traced := newTracer(&tieCalls{tree, d.synth, hold, t.release}, m.cfg.Spans, door, d.synth)
	traced.guest = g
	server := fuse.NewProtocolServer(traced, options)
	negotiate(server, m.device.Request) // the kernel says it once, and the same on every connection
	c, err := connect(device, saved, server)
	if err != nil {
		return nil, dc.Errorf(dc.Internal, "mount", g.Job, "%v", err)
	}
	if m.cfg.Poll && !g.NoPoll {
		c.poll = d.synth.Poll
	}
	if !g.HasRange() {
		c.rootID = g.RootID
	}
	s := &Served{
		mounted: m, service: &service{dispatch: d, door: door, connection: c}, timers: timers, leave: leave,
		state: state, tracer: traced, ties: t, unlist: m.views.add(d, traced), task: task,
		section: m.cfg.Table.Section(ownerOf(g.Attempt)),
	}
	if m.ties.Store(t, nil); m.restart.Load().keepsLocks() {
		t.loosen()
	}
	kept := true
	for _, handle := range tied {
		kept = kept && saved != nil && t.hold(handle)
	}
	if !kept {
		s.loseDescriptor()
	}
	attach := func(inherited bool) {
		if c.poll != nil && !inherited {
			d.synth.ExpectPolls()
		}
		s.state.Crashed = inherited && state.Crashed
		s.service.attach(m.device.settings(), inherited, s.state.Crashed)
	}
	if saved != nil {
		attach(true)
		attach = nil
	}
	s.service.resume(saved, s.section, m.cfg.Inherited, func(handle uint64) {
		if t.holds(handle) {
			s.loseDescriptor()
		}
	})
	if task != nil && g.Adopted && task.Lost(g.Attempt) != "" {
		door.RefuseChanges() // its queued requests are served before it is killed, and others may have its locks by now
	}
	c.start(saved, attach)
	return s, nil
}

// ownerOf names the records of a task in the handover.Table.
func ownerOf(a *work.Attempt) string {
	if a == nil {
		return "task"
	}
	return "task " + a.Name()
}

// Served is the tree of a task.
type Served struct {
	mounted *Mounted
	service *service
	timers  *atomic.Pointer[suspend.Timers]
	leave   func() map[uint64]uint32
	state   legacy
	tracer  *tracer
	ties    *ties
	section *handover.Section
	unlist  func()
	task    taskServer // nil without /dc/data
}

func (s *Served) loseDescriptor() {
	if s.task != nil {
		s.task.LoseDescriptor()
	}
}

// SetAttempt says which attempt of a task uses the tree from now on. Nil, also after Close, says that it has ended.
func (s *Served) SetAttempt(a *work.Attempt) {
	if a != nil {
		s.section.SetOwner(ownerOf(a))
	}
	if s.task != nil {
		s.task.SetAttempt(a)
	}
}

// SetLease says until when that task may change files, as a time since boot.
func (s *Served) SetLease(deadline time.Duration) {
	s.service.door.SetLease(deadline)
	if s.task != nil {
		s.task.SetLease(deadline)
	}
}

// SetTask says whose trace the following operations belong to. Tasks of one job may use a tree one after the other.
func (s *Served) SetTask(t *span.Task) { s.tracer.task.Store(t) }

// SetTimers says whose timers the following operations use.
func (s *Served) SetTimers(t *suspend.Timers) { s.timers.Store(t) }

// Idle tells whether every file that was opened has been released, and so has had all its effects.
func (s *Served) Idle() bool { return s.service.connection.files.Load() == 0 }

// Close ends the service, and gives what the next daemon needs to go on with it. After [Mounted.BeginRestart] the
// task's open files are saved instead of being closed.
func (s *Served) Close() (left []byte) {
	c := s.service.connection
	s.mounted.ties.Delete(s.ties)
	s.unlist()
	defer c.close() // leave notifies the kernel
	if r := s.mounted.restart.Load(); r != nil && c.connected() {
		ctx, cancel := context.WithTimeout(context.Background(), dc.OpTimeout)
		defer cancel()
		s.mounted.leftTasks.Store(true)
		s.state.Saved, s.state.Handles = "task "+rand.Text(), nil
		if err := s.service.suspend(ctx, r.next, s.state.Saved); err != nil {
			s.mounted.log.Warn("cannot keep the open files of a task", "err", err)
		}
		s.state.Tied = s.ties.handles()
	} else {
		s.service.door.EndWaits()
		c.stop()
		s.state.Handles = s.leave() // first: it may have been written under a lock of /dc/lock
		s.service.synth.Close()
	}
	left, _ = json.Marshal(s.state)
	return left
}
