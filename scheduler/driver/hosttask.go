package driver

import (
	"bytes"
	"cmp"
	"slices"
	"strconv"
	"time"

	"missingos/scheduler/driver/shim"
)

// maxAncestors ends the search for a shim.
const maxAncestors = 256

// HostTask returns the task without a sandbox that a process or thread belongs to, or nil. One whose effective uid is
// not its owner's belongs to none. It considers only tasks for which matters is true, and reads nothing while there
// are none. A nil Driver has none.
func (d *Driver) HostTask(pid uint32, matters func(*Task) bool) *Task {
	if p := taskOfThread(pid, d.hostTasks(matters), false); p != nil {
		return p.Task()
	}
	return nil
}

// HostLease returns nil unless a thread, of any user, belongs to a task without a sandbox that outlives its lease. The
// result tells the present deadline of that lease, as a time since boot.
func (d *Driver) HostLease(pid uint32) (deadline func() time.Duration) {
	var candidates []*Process
	if unadopted := d.unadopted.Load(); unadopted != nil {
		candidates = slices.Clone(*unadopted)
	}
	keeps := func(t *Task) bool { return t.Spec != nil && t.Spec.KeepDisconnected }
	found := taskOfThread(pid, append(candidates, d.hostTasks(keeps)...), true)
	if found == nil {
		return nil
	}
	return func() time.Duration {
		p := cmp.Or(d.process(found.name), found) // it may have been adopted since
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.deadline
	}
}

func (d *Driver) hostTasks(matters func(*Task) bool) (candidates []*Process) {
	if d == nil || d.unsandboxed.Load() == 0 {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range d.live {
		if t := p.Task(); t != nil && !p.Sandbox && matters(t) {
			candidates = append(candidates, p)
		}
	}
	return candidates
}

func taskOfThread(pid uint32, candidates []*Process, anyUser bool) *Process {
	if len(candidates) == 0 {
		return nil
	}
	self := readLineage(int(pid))
	candidates = slices.DeleteFunc(candidates, func(p *Process) bool {
		return !anyUser && int(p.Task().Owner.Uid) != self.uid
	})
	if len(candidates) == 0 || self.pid == 0 {
		return nil
	}
	// A shim adopts orphans, so no process of its task can leave its descendants.
	for at, steps := self, 0; at.parent > 1 && steps < maxAncestors; steps++ {
		for _, p := range candidates {
			// A closed driver has no pidfd, while the mount is still served.
			if p.shim.PID == at.parent && (p.ShimPID() == at.parent || startTime(at.parent) == p.shim.Start) {
				return p
			}
		}
		parent := readLineage(at.parent)
		// A parent that has ended meanwhile may have left its pid to a stranger.
		if at = readLineage(at.pid); at.pid == 0 {
			at = readLineage(self.pid)
		} else if at.parent == parent.pid {
			at = parent
		}
	}
	return nil
}

// A lineage is zero if there is no such process.
type lineage struct{ pid, parent, uid int }

// readLineage reads /proc/PID/status, which takes none of the locks that a process may hold while it waits for /dc.
func readLineage(pid int) lineage {
	var buf [1024]byte
	status := shim.ReadSmall("/proc/"+strconv.Itoa(pid)+"/status", buf[:])
	field := func(key string, index int) int {
		_, rest, _ := bytes.Cut(status, []byte("\n"+key+":"))
		line, _, _ := bytes.Cut(rest, []byte("\n"))
		fields := bytes.Fields(line)
		if index >= len(fields) {
			return 0
		}
		n, _ := strconv.Atoi(string(fields[index]))
		return n
	}
	return lineage{field("Tgid", 0), field("PPid", 0), field("Uid", 1)} // the second uid is the effective one
}
