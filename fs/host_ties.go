package fs

import (
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
	"missingos/srv/dc/work"
)

// A hostTaskServer knows the tasks without a sandbox. datafs.FS is one, and describes the methods.
type hostTaskServer interface {
	HostTaskOf(pid uint32) *work.Attempt
	TieHostTask(*work.Attempt) (untie func())
	EndHostTask(*work.Attempt)
}

// hostTies is ties for the tasks without a sandbox, which use the node's own mount. It is only for synthetic files,
// since fs/datafs ties its own handles.
type hostTies struct {
	tasks hostTaskServer // nil: there are none

	mu   sync.Mutex
	held map[uint64]*hostTie // by handle
}

type hostTie struct {
	attempt *work.Attempt
	untie   func() // nil until an inherited one has been tied again
}

func newHostTies(data fuse.RawFileSystem) *hostTies {
	tasks, _ := data.(hostTaskServer)
	return &hostTies{tasks: tasks, held: map[uint64]*hostTie{}}
}

func (t *hostTies) hold(h *fuse.InHeader, handle uint64) bool {
	if t.tasks == nil || h.NodeId&synth.IDBit == 0 || t.attemptOf(handle) != nil {
		return true
	}
	if a := t.tasks.HostTaskOf(h.Pid); a != nil {
		tie := &hostTie{a, t.tasks.TieHostTask(a)}
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.held[handle] != nil { // by another thread meanwhile
			tie.untie()
		} else {
			t.held[handle] = tie
		}
	}
	return true
}

func (t *hostTies) attemptOf(handle uint64) *work.Attempt {
	t.mu.Lock()
	defer t.mu.Unlock()
	if tie := t.held[handle]; tie != nil {
		return tie.attempt
	}
	return nil
}

func (t *hostTies) release(handle uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if tie := t.held[handle]; tie != nil && tie.untie != nil {
		tie.untie()
	}
	delete(t.held, handle)
}

// lose ends the task of a handle that could not be resumed.
func (t *hostTies) lose(handle uint64) {
	if a := t.attemptOf(handle); a != nil {
		t.tasks.EndHostTask(a)
	}
}

func (t *hostTies) save() map[uint64]*work.Attempt {
	t.mu.Lock()
	defer t.mu.Unlock()
	saved := map[uint64]*work.Attempt{}
	for handle, tie := range t.held {
		saved[handle] = tie.attempt
	}
	return saved
}

// inherit comes before the first request. tieAgain must follow the resumption of /dc/data, and blocks until the tasks
// have been adopted.
func (t *hostTies) inherit(from *savedService) (tieAgain func(done func())) {
	var saved map[uint64]*work.Attempt
	if from != nil {
		saved = from.HostTies
	}
	for handle, a := range saved {
		t.held[handle] = &hostTie{attempt: a}
	}
	return func(done func()) {
		defer done()
		for handle, a := range saved {
			untie := t.tasks.TieHostTask(a)
			t.mu.Lock()
			if tie := t.held[handle]; tie != nil {
				tie.untie = untie
			} else {
				untie()
			}
			t.mu.Unlock()
		}
	}
}
