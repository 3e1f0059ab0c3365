package fs

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/internal/mounts"
	"missingos/fs/synth"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/work"
)

// ownName stands for the node's own mount in the handover.State and the handover.Table.
const ownName = "mount"

// A suspender is a server of /dc/data whose open files can outlive the daemon (docs/design/restart.md). datafs.FS is
// one, and describes the methods.
type suspender interface {
	Suspend(ctx context.Context) (json.RawMessage, error)
	Resume(state json.RawMessage, done func())
}

// A recorder is such a server that can find the open files of the node's own mount again after a crash.
type recorder interface {
	KeepRecords(*handover.Section)
}

// A selfCaller is a server that makes system calls on the node's own mount.
type selfCaller interface {
	CallsMount() bool
}

// A restart is a planned one that has begun.
type restart struct {
	next  *handover.State
	locks bool
}

func (r *restart) keepsLocks() bool { return r != nil && r.locks }

// BeginRestart says that this daemon will leave its open files in next. Those of a task are saved when its tree is
// closed. keepsLocks says that the node's locks last longer than the leases of its tasks; otherwise a task that holds
// one is killed.
func (m *Mounted) BeginRestart(next *handover.State, keepsLocks bool) {
	m.restart.Store(&restart{next, keepsLocks})
	for t := range m.ties.Range {
		if keepsLocks {
			t.(*ties).loosen()
		}
	}
}

// Suspend stops serving, and leaves the mount attached for the next daemon. It follows [Mounted.BeginRestart], in place
// of Unmount. If it fails, the next daemon finds the mount as after a crash.
func (m *Mounted) Suspend(ctx context.Context) error {
	if !m.own.connection.connected() {
		return m.Unmount(ctx)
	}
	err := m.own.suspend(ctx, m.restart.Load().next, ownName)
	close(m.suspended)
	<-m.done
	m.log.Info("left the mount to the next daemon", "path", m.path, "open_files_kept", err == nil)
	return err
}

// UnmountIfUnused follows [Mounted.Suspend]. It removes the mount and returns true, unless a program would notice.
func (m *Mounted) UnmountIfUnused() bool {
	used := m.leftTasks.Load() || m.own.connection.files.Load() > 0
	return !used && mounts.UnmountIfUnused(m.path, m.device.Connection)
}

// A service is a connection with the servers behind it: the node's own mount, or a task's.
type service struct {
	*dispatch
	door       *synth.Door
	connection *connection
	hostTies   *hostTies // nil for a task's
	crashed    bool      // some daemon has served the connection and left nothing
}

// A savedService is what a service leaves to the next daemon.
type savedService struct {
	Parked   []parkedRequest
	Files    int64
	Crashed  bool
	HostTies map[uint64]*work.Attempt `json:",omitempty"`
	Synth    synth.Saved
	Data     json.RawMessage `json:",omitempty"`

	clone int // from which Parked were read
}

// takeService returns nil if the earlier daemon has left nothing under that name.
func takeService(from *handover.State, name string) *savedService {
	saved, ok := handover.Take[savedService](from, name)
	clone, cloned := from.TakeDescriptor(name)
	if !ok && cloned {
		_ = unix.Close(clone)
	}
	if !ok {
		return nil
	}
	if saved.clone = clone; !cloned { // the kernel has failed them
		saved.Parked = nil
	}
	return &saved
}

// attach comes before the first request. See kernelCacher.
func (s *service) attach(settings *fuse.InitIn, inherited, crashed bool) {
	s.crashed = crashed
	if data, ok := s.data.(kernelCacher); ok {
		data.Attach(settings, s.connection.invalidate, inherited, crashed)
	}
	if data, ok := s.data.(longCacher); ok {
		data.AttachDevice(settings, s.connection)
	}
}

// resume comes before the first request, and begins to open again what the kernel has open. saved may be nil. lost is
// told of the handles of synthetic files that stay dead.
func (s *service) resume(saved *savedService, records *handover.Section, of *handover.State, lost func(handle uint64)) {
	r := synth.Resumption{Records: records, Control: s.control, Lost: lost, Done: of.Resuming()}
	if saved != nil {
		r.Saved = &saved.Synth
	}
	s.synth.Attach(s.connection.send)
	s.synth.Resume(r)
	if data, ok := s.data.(suspender); ok {
		data.Resume(cmp.Or(saved, &savedService{}).Data, of.Resuming())
	}
}

// suspend stops serving, and puts what the next daemon needs into next.
func (s *service) suspend(ctx context.Context, next *handover.State, name string) (err error) {
	c := s.connection
	waits := func() []uint64 { return s.dog.waitsOf(s.door) }
	needed := func() bool { return false }
	if data, ok := s.data.(selfCaller); ok {
		needed = data.CallsMount
	}
	c.finishPolls(ctx, needed)
	c.recall(waits()) // first, so that the wait of a frozen task is parked and not ended
	s.door.EndWaits()
	saved := savedService{Crashed: s.crashed}
	if saved.Parked, err = c.drain(ctx, waits, needed); err != nil {
		return err
	}
	if saved.Files = c.files.Load(); s.hostTies != nil {
		saved.HostTies = s.hostTies.save()
	}
	if data, ok := s.data.(suspender); ok { // first: it may have been written under a lock of /dc/lock
		if saved.Data, err = data.Suspend(ctx); err != nil {
			return err
		}
	}
	saved.Synth = s.synth.Suspend(ctx)
	if len(saved.Parked) > 0 {
		closed := c.raw.Control(func(fd uintptr) { saved.clone, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) })
		if err = errors.Join(closed, err); err != nil {
			return err
		}
	}
	if err = handover.Put(next, name, saved); len(saved.Parked) > 0 {
		next.PutDescriptor(name, saved.clone)
	}
	return err
}
