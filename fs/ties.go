package fs

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/synth"
)

// tieCalls tells when a caller gets something that a crash of this daemon would end without its noticing: a lock, or a
// file of /dc/lock that may be ephemeral.
type tieCalls struct {
	fuse.RawFileSystem
	synth *synth.Server
	// hold comes first, and refuses the call by returning false.
	hold    func(h *fuse.InHeader, handle uint64) bool
	release func(handle uint64)
}

func (t *tieCalls) SetLk(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	if in.Lk.Typ != unix.F_UNLCK && !t.hold(&in.InHeader, in.Fh) {
		return fuse.Status(unix.ENOLCK)
	}
	return t.RawFileSystem.SetLk(cancel, in)
}

func (t *tieCalls) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	if in.Lk.Typ != unix.F_UNLCK && !t.hold(&in.InHeader, in.Fh) {
		return fuse.Status(unix.ENOLCK)
	}
	return t.RawFileSystem.SetLkw(cancel, in)
}

func (t *tieCalls) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	st := t.RawFileSystem.Create(cancel, in, name, out)
	if st != fuse.OK || out.NodeId&synth.IDBit == 0 {
		return st
	}
	if strings.HasPrefix(t.synth.Key(out.NodeId), "lock/") && !t.hold(&in.InHeader, out.Fh) {
		return fuse.EIO // the connection is being closed, and the file with it
	}
	return st
}

func (t *tieCalls) Release(cancel <-chan struct{}, in *fuse.ReleaseIn) {
	t.RawFileSystem.Release(cancel, in)
	t.release(in.Fh)
}

// ties has the shim of a task with a sandbox kill it when this daemon ends, for as long as it has such a handle.
type ties struct {
	tie  func(bool) error
	task taskServer // nil without /dc/data

	mu    sync.Mutex
	held  map[uint64]bool // by handle
	loose bool            // see loosen
}

func (t *ties) hold(handle uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.held) == 0 && !t.looseLocked() && t.tie(true) != nil {
		return false
	}
	t.held[handle] = true
	return true
}

// looseLocked tells whether the shim need not kill the task. If this daemon is killed before it has handed the locks
// over, the next one must do that instead.
func (t *ties) looseLocked() bool {
	return t.loose && (t.task == nil || t.task.EndAfterCrash() == nil)
}

func (t *ties) holds(handle uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.held[handle]
}

func (t *ties) handles() []uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.held))
}

// loosen lets the task outlive this daemon, because its locks last longer than its lease.
func (t *ties) loosen() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.loose = true; len(t.held) > 0 && t.looseLocked() {
		_ = t.tie(false) // or the task is killed
	}
}

func (t *ties) release(handle uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.held[handle] {
		if delete(t.held, handle); len(t.held) == 0 {
			_ = t.tie(false)
		}
	}
}
