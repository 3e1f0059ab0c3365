package waits

import (
	"cmp"
	"slices"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/debug/waits/waitspb"
)

// An id names a process or a thread in the cluster.
type id struct {
	node   string
	number uint32
}

type process struct {
	*waitspb.Process
	node string
}

type thread struct {
	*waitspb.Thread
	of *process
}

// A hold is one that a node has described or, without Releasers, one that only a leader has listed.
type hold struct {
	*waitspb.Hold
	node    string
	command string // of a listed one, if known
}

// A holdKey is equal for the same hold in two snapshots.
type holdKey struct {
	lock       synth.LockID
	locker     id
	thread     uint32
	start, end uint64
	exclusive  bool
}

func (h *hold) key() holdKey {
	return holdKey{decodeID(h.Lock.Id), id{h.node, h.Locker}, h.Thread, h.Lock.Start, h.Lock.End, h.Lock.Exclusive}
}

type endpoint struct {
	*waitspb.Endpoint
	node string
}

// A listing is what the leader of a lock says about it.
type listing struct {
	holds  []*hold
	queued map[id]bool // the processes that wait for a shared lock of /dc/lock
	path   string      // of a file of /dc/data, if the caller may see it
}

// A snapshot is the answers of one round.
type snapshot struct {
	processes map[id]*process
	threads   map[id]*thread
	holds     map[synth.LockID][]*hold
	endpoints map[connection]*endpoint
	listings  map[synth.LockID]listing
	contended map[synth.LockID]bool // somebody waits for an exclusive lock
}

func newSnapshot(listings map[synth.LockID]listing) *snapshot {
	return &snapshot{
		processes: map[id]*process{}, threads: map[id]*thread{}, holds: map[synth.LockID][]*hold{},
		endpoints: map[connection]*endpoint{}, listings: listings, contended: map[synth.LockID]bool{},
	}
}

func (s *snapshot) add(node string, reply *waitspb.SampleReply) {
	for _, m := range reply.Processes {
		p := &process{m, node}
		s.processes[id{node, p.Pid}] = p
		for _, t := range p.Threads {
			s.threads[id{node, t.Id}] = &thread{t, p}
			if t.Lock.GetExclusive() {
				s.contended[decodeID(t.Lock.Id)] = true
			}
		}
	}
	for _, h := range reply.Holds {
		if h.Lock != nil && len(h.Releasers) > 0 {
			lock := decodeID(h.Lock.Id)
			s.holds[lock] = append(s.holds[lock], &hold{Hold: h, node: node})
		}
	}
	for _, e := range reply.Endpoints {
		if len(e.Pids) > 0 {
			s.endpoints[decodeConnection(e.Socket.GetConnection())] = &endpoint{e, node}
		}
	}
}

// jobProcesses lists the processes of the job by task and pid.
func (s *snapshot) jobProcesses() (list []*process) {
	for _, p := range s.processes {
		if p.InJob {
			list = append(list, p)
		}
	}
	slices.SortFunc(list, func(a, b *process) int {
		return cmp.Or(cmp.Compare(a.Task, b.Task), cmp.Compare(a.node, b.node), cmp.Compare(a.Pid, b.Pid))
	})
	return list
}

// obstacles returns the holds that must all end before a thread gets its lock.
func (s *snapshot) obstacles(t *thread) []*hold {
	if t.Lock == nil {
		return nil
	}
	lock := decodeID(t.Lock.Id)
	row := dc.IsRowLock(lock.Name)
	// The holder of a row's lock in the lock store is a node, whichever of its processes asked first.
	holder := func(h *hold) id {
		if row {
			return id{node: h.node}
		}
		return id{h.node, h.Locker}
	}
	holds, described := slices.Clone(s.holds[lock]), map[id]bool{}
	for _, h := range holds {
		described[holder(h)] = true
	}
	for _, h := range s.listings[lock].holds {
		if !described[holder(h)] {
			holds = append(holds, h)
		}
	}
	exclusive := t.Lock.Exclusive || s.behindExclusive(t, lock)
	return slices.DeleteFunc(holds, func(h *hold) bool {
		local := h.node == t.of.node
		own := local && h.Lock.Owner != 0 && h.Lock.Owner == t.Lock.Owner
		overlaps := row && !local || h.Lock.Start <= t.Lock.End && t.Lock.Start <= h.Lock.End
		return own || !overlaps || !exclusive && !h.Lock.Exclusive
	})
}

// behindExclusive tells whether a shared request is in a fair queue, where it also waits for the shared holders.
func (s *snapshot) behindExclusive(t *thread, lock synth.LockID) bool {
	l := s.listings[lock]
	if !dc.IsRowLock(lock.Name) {
		return l.queued[id{t.of.node, t.of.Pid}]
	}
	// The queues of rows cannot be listed.
	granted := slices.ContainsFunc(l.holds, func(h *hold) bool { return h.node == t.of.node })
	return s.contended[lock] && len(l.holds) > 0 && !granted
}
