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

// ties tells when a task has something that a crash of this daemon would end without its noticing: a lock, or a file of
// /dc/lock that may be ephemeral.
type ties struct {
	fuse.RawFileSystem
	synth *synth.Server
	tie   func(bool) error

	mu    sync.Mutex
	held  map[uint64]bool // by handle
	loose bool            // see loosen
}

func (t *ties) hold(handle uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.held) == 0 && !t.loose && t.tie(true) != nil {
		return false
	}
	t.held[handle] = true
	return true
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
	if t.loose = true; len(t.held) > 0 {
		_ = t.tie(false) // or the task is killed
	}
}

func (t *ties) SetLk(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	if in.Lk.Typ != unix.F_UNLCK && !t.hold(in.Fh) {
		return fuse.Status(unix.ENOLCK)
	}
	return t.RawFileSystem.SetLk(cancel, in)
}

func (t *ties) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	if in.Lk.Typ != unix.F_UNLCK && !t.hold(in.Fh) {
		return fuse.Status(unix.ENOLCK)
	}
	return t.RawFileSystem.SetLkw(cancel, in)
}

func (t *ties) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	st := t.RawFileSystem.Create(cancel, in, name, out)
	if st == fuse.OK && strings.HasPrefix(t.synth.Key(out.NodeId), "lock/") && !t.hold(out.Fh) {
		return fuse.EIO // the connection is being closed, and the file with it
	}
	return st
}

func (t *ties) Release(cancel <-chan struct{}, in *fuse.ReleaseIn) {
	t.RawFileSystem.Release(cancel, in)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.held[in.Fh] {
		if delete(t.held, in.Fh); len(t.held) == 0 && !t.loose {
			_ = t.tie(false)
		}
	}
}
