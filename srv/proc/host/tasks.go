package host

import (
	"os"
	"slices"
	"strconv"

	"missingos/srv/dc"
)

// A Task is a task that this node runs. Its processes are the descendants of its shim. The shim adopts orphans, so none
// can leave that tree.
type Task struct {
	Job       string
	Number    uint32
	Owner     uint32 // a uid
	Shim      int    // a pid
	Sandboxed bool
	Group     uint32 // the gid that goes with Owner
	RootID    uint32 // the first of the host's ids, if it is an image with a range of them
	Workspace bool
	// Programs may be nil. Tasks are compared, so its dynamic type must allow that.
	Programs interface{ ProgramOf(pid int) string }
}

// maxAncestors ends the search for a shim, which could otherwise go round in circles when pids are reused.
const maxAncestors = 4096

// shims holds tasks by the pids of their shims.
type shims map[int]*Task

// steadyShims returns the tasks that ran before some processes were read, and still run. A shim is used again for later
// tasks, so only those are certain to be the tasks of its descendants.
func steadyShims(before, after []Task) shims {
	ran := make(map[Task]bool, len(before))
	for _, t := range before {
		ran[t] = true
	}
	s := shims{}
	for i, t := range after {
		if ran[t] && t.Shim > 1 {
			s[t.Shim] = &after[i]
		}
	}
	return s
}

// find returns the task of the process with the given parent, or nil. parentOf returns 0 for an unknown process.
func (s shims) find(parent int, parentOf func(pid int) int) *Task {
	for i := 0; len(s) > 0 && parent > 1 && i < maxAncestors; i++ {
		if t := s[parent]; t != nil {
			return t
		}
		parent = parentOf(parent)
	}
	return nil
}

// taskOf finds the task of one process; nil if it has none.
func (h *Host) taskOf(p *process) *Task {
	before := h.tasks()
	s, err := p.readStatus()
	if err != nil {
		return nil
	}
	t := steadyShims(before, before).find(s.ppid, func(pid int) int {
		ancestor, err := h.open(pid)
		if err != nil {
			return 0
		}
		defer ancestor.close()
		return ancestor.status.ppid
	})
	if t == nil || !slices.Contains(h.tasks(), *t) {
		return nil
	}
	return t
}

// showAsOwner gives a process of an image the ids that its task has in /dc, whichever user of the image it is.
func (h *Host) showAsOwner(s *status) {
	if !dc.IsImageID(s.uids[realID]) {
		return
	}
	running := h.tasks()
	t := steadyShims(running, running).find(s.ppid, func(pid int) int {
		text, _ := os.ReadFile(h.root + "/" + strconv.Itoa(pid) + "/status")
		parent, _ := parseStatus(text) // 0 if it has ended
		return parent.ppid
	})
	if t != nil && dc.InImageRange(t.RootID, s.uids[realID]) {
		s.uids, s.gids = [3]uint32{t.Owner, t.Owner, t.Owner}, [3]uint32{t.Group, t.Group, t.Group}
		s.capabilities, s.inImage = 0, true
	}
}
