package waits

import (
	"cmp"
	"slices"

	"missingos/fs/locktable"
	"missingos/srv/proc"
)

// A Kind is what a thread waits for.
type Kind string

// The kinds.
const (
	Lock    Kind = "lock"
	Read    Kind = "read" // a queue or another stream of /dc
	Socket  Kind = "socket"
	Listen  Kind = "listen"
	Pipe    Kind = "pipe"
	Poll    Kind = "poll"
	Child   Kind = "child"
	Thread  Kind = "thread"
	Signal  Kind = "signal"
	Sleep   Kind = "sleep"
	Running Kind = "running"
	Other   Kind = "other"
	Unknown Kind = "unknown" // the process could not be read
)

// A Report is the content of /dc/debug/JOB/waits.json. Its names and paths have no control characters.
type Report struct {
	Deadlocks  []Cycle   `json:"deadlocks"`
	Suspects   []Cycle   `json:"suspects"`
	Waits      []Wait    `json:"waits"`
	Missing    []Missing `json:"missing,omitempty"`
	Incomplete []string  `json:"incomplete,omitempty"`
}

// A Cycle is waits of which each has one holder or a peer, that cannot go on before the next has ended.
type Cycle []Wait

// A Wait is what one or more threads of a process wait for.
type Wait struct {
	Process
	Kind        Kind      `json:"kind"`
	Object      string    `json:"object,omitempty"` // a path, an address, or a function of the kernel
	Mode        string    `json:"mode,omitempty"`   // "shared" or "exclusive"
	Range       *Range    `json:"range,omitempty"`  // nil for a whole file
	Holders     []Process `json:"holders,omitempty"`
	MoreHolders int       `json:"more_holders,omitempty"` // beyond MaxListed
	Peer        *Process  `json:"peer,omitempty"`
}

// A Range is the first and the last byte of a lock.
type Range struct {
	Start uint64  `json:"start"`
	End   *uint64 `json:"end,omitempty"` // nil: however far the file grows
}

// A Process is a waiter, a holder or a peer.
type Process struct {
	Job     string  `json:"job,omitempty"`  // if it is another job
	Task    *uint32 `json:"task,omitempty"` // nil outside tasks, and if the caller may not inspect it
	Node    string  `json:"node"`
	PID     uint32  `json:"pid"`
	Command string  `json:"command,omitempty"`
}

// Missing is a node that did not answer.
type Missing struct {
	Node  string   `json:"node"`
	Tasks []uint32 `json:"tasks,omitempty"`
	Error string   `json:"error"`
}

func (s *snapshot) report(deadlocks, suspects [][]edge) *Report {
	r := &Report{Deadlocks: s.cycles(deadlocks), Suspects: s.cycles(suspects), Waits: []Wait{}}
	for _, p := range s.jobProcesses() {
		r.Waits = append(r.Waits, s.waitsOf(p)...)
	}
	return r
}

func (s *snapshot) cycles(cycles [][]edge) []Cycle {
	list := make([]Cycle, len(cycles))
	for i, cycle := range cycles {
		for _, e := range cycle {
			w, next := s.describe(e.from)[0], e.to.of.name()
			if w.Kind == Lock {
				w.Holders, w.MoreHolders = []Process{next}, 0
			} else {
				w.Peer = &next
			}
			list[i] = append(list[i], w)
		}
	}
	return list
}

// waitsOf lists the different waits of a process's threads. It leaves out threads that only wait for the others, and
// parents whose children have waits of their own.
func (s *snapshot) waitsOf(p *process) (list []Wait) {
	if len(p.Threads) == 0 {
		return []Wait{{Process: p.name(), Kind: Unknown}}
	}
	seen, kinds := map[string]bool{}, map[Kind]bool{}
	listed := func(pid uint32) bool { child := s.processes[id{p.node, pid}]; return child != nil && child.InJob }
	for _, t := range p.Threads {
		if kinds[Kind(t.Kind)] = true; Kind(t.Kind) == Child && slices.ContainsFunc(t.Wakers, listed) {
			continue
		}
		for _, w := range s.describe(&thread{t, p}) {
			if line := w.String(); !seen[line] {
				seen[line], list = true, append(list, w)
			}
		}
	}
	return slices.DeleteFunc(list, func(w Wait) bool { return w.Kind == Thread && len(kinds) > 1 })
}

// describe returns one wait, or one for each socket.
func (s *snapshot) describe(t *thread) (list []Wait) {
	for _, socket := range t.Sockets {
		conn := decodeConnection(socket.Connection)
		w := Wait{Process: t.of.name(), Kind: Socket, Object: proc.Escape(cmp.Or(conn.remote, conn.local))}
		if conn.remote == "" {
			w.Kind = Listen
		} else if peer := s.endpoints[peerOf(socket)]; peer != nil {
			w.Peer = new(s.name(id{peer.node, peer.Pids[0]}, ""))
		}
		list = append(list, w)
	}
	if list != nil {
		return list
	}
	w := Wait{Process: t.of.name(), Kind: Kind(proc.Escape(t.Kind)), Object: proc.Escape(t.Object)}
	if l := t.Lock; l != nil {
		w.Object = cmp.Or(s.listings[decodeID(l.Id)].path, w.Object)
		if w.Mode = "shared"; l.Exclusive {
			w.Mode = "exclusive"
		}
		if l.End < locktable.End {
			w.Range = &Range{Start: l.Start, End: &l.End}
		} else if l.Start > 0 {
			w.Range = &Range{Start: l.Start}
		}
		w.Holders, w.MoreHolders = s.holders(t)
	}
	return []Wait{w}
}

func (s *snapshot) holders(t *thread) (list []Process, more int) {
	seen := map[id]bool{}
	for _, h := range s.obstacles(t) {
		pid := id{h.node, h.Locker}
		if len(h.Releasers) > 0 {
			pid.number = h.Releasers[0]
		}
		if !seen[pid] && len(list) < MaxListed {
			list = append(list, s.name(pid, h.command))
		}
		seen[pid] = true
	}
	slices.SortFunc(list, func(a, b Process) int { return cmp.Compare(a.String(), b.String()) })
	return list, len(seen) - len(list)
}

func (s *snapshot) name(pid id, command string) Process {
	if p := s.processes[pid]; p != nil {
		return p.name()
	}
	return Process{Node: pid.node, PID: pid.number, Command: proc.Escape(command)}
}

// name escapes once more what a node has sent, because that node may be a worker.
func (p *process) name() Process {
	name := Process{Node: p.node, PID: p.Pid, Command: proc.Escape(p.Command)}
	if p.Job != "" {
		name.Task = &p.Task
	}
	if !p.InJob {
		name.Job = proc.Escape(p.Job)
	}
	return name
}
