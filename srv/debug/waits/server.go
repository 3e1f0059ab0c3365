package waits

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc"

	"missingos/fs"
	"missingos/fs/synth"
	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/debug"
	"missingos/srv/debug/waits/waitspb"
	"missingos/srv/guard"
	"missingos/srv/proc"
	"missingos/srv/proc/host"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

// A Server samples the processes of this node.
type Server struct {
	waitspb.UnimplementedWaitsServer
	Node    *debug.Node
	Name    string // of this node
	Host    *host.Host
	Mounted func() *fs.Mounted
	Access  tree.Access
}

// Register adds s to a gRPC server.
func (s *Server) Register(r grpc.ServiceRegistrar) { waitspb.RegisterWaitsServer(r, s) }

// Guard returns the rows of the service. The handler judges its caller itself.
func (s *Server) Guard() guard.Table {
	return guard.Table{waitspb.Waits_Sample_FullMethodName: {Class: guard.User}}
}

// Sample implements waitspb.WaitsServer.
func (s *Server) Sample(ctx context.Context, req *waitspb.SampleRequest) (*waitspb.SampleReply, error) {
	tasks, err := s.Node.Tasks(req.Header, req.Job, dc.VerbRead, "waits")
	if err != nil {
		return nil, err
	}
	c := s.newSampler(rpc.Principal(req.Header), tasks)
	reply := &waitspb.SampleReply{}
	if mount := s.Mounted(); mount != nil {
		reply.Holds = c.readMount(ctx, mount, req.Locks)
	}
	reply.Endpoints = c.endpoints(ctx, req.Connections)
	for i := 0; i < len(c.wanted) && ctx.Err() == nil; i++ { // describe adds to the list
		if p := c.describe(ctx, c.wanted[i]); p != nil {
			reply.Processes = append(reply.Processes, p)
		}
	}
	return reply, ctx.Err()
}

// A sampler serves one request. It reads each process at most once.
type sampler struct {
	*Server
	who    dc.Principal
	viewer tree.Viewer

	inJob    map[*driver.Process]bool
	pids     map[*driver.Process][]int // of all tasks of the node
	taskOf   map[int]*driver.Process
	requests map[int]fs.Wait // by thread

	samples  map[int]*host.Sample // nil for a process that is gone or hidden
	networks map[string]map[uint64]*waitspb.Socket
	wanted   []int // the processes of the reply
	isWanted map[int]bool
}

func (s *Server) newSampler(who dc.Principal, tasks []*driver.Process) *sampler {
	c := &sampler{
		Server: s, who: who, viewer: s.Access.Viewer(who),
		inJob: map[*driver.Process]bool{}, pids: map[*driver.Process][]int{}, taskOf: map[int]*driver.Process{},
		requests: map[int]fs.Wait{}, samples: map[int]*host.Sample{}, isWanted: map[int]bool{},
		networks: map[string]map[uint64]*waitspb.Socket{},
	}
	for _, t := range s.Node.Driver.Running() {
		c.pids[t] = oldestFirst(t.PIDs(), t.ShimPID())
		for _, pid := range c.pids[t] {
			c.taskOf[pid] = t
		}
	}
	for _, t := range tasks {
		c.inJob[t] = true
		c.want(c.pids[t])
	}
	return c
}

// want adds processes to the reply, and returns their pids as messages have them.
func (c *sampler) want(pids []int) (list []uint32) {
	for _, pid := range pids {
		if list = append(list, uint32(pid)); !c.isWanted[pid] {
			c.isWanted[pid], c.wanted = true, append(c.wanted, pid)
		}
	}
	return list
}

// sample is the only way to a process. It returns nil for one outside the job unless the caller could read that
// process's descriptors and stack in /dc/proc.
func (c *sampler) sample(ctx context.Context, pid int) *host.Sample {
	s, known := c.samples[pid]
	if known {
		return s
	}
	var err error
	switch task := c.taskOf[pid]; {
	case c.inJob[task]:
		if s, err = c.Host.Sample(ctx, dc.System(c.who.Node), pid); err != nil && dc.KindOf(err) != dc.NotFound {
			s = &host.Sample{PID: pid}
		}
	case c.mayRead(pid, "fd") && c.mayRead(pid, "stack"):
		var job string
		if task != nil {
			job = task.Task().Job
		}
		if s, err = c.Host.Sample(ctx, c.who, pid); err != nil || !c.viewer.Sees(s.UID, job) {
			s = nil
		}
	}
	c.samples[pid] = s
	return s
}

func (c *sampler) mayRead(pid int, file string) bool {
	return c.Access.Quiet().Authorize(c.who, dc.VerbRead, fmt.Sprintf("proc/%s/%d/%s", c.Name, pid, file)) == nil
}

func (c *sampler) describe(ctx context.Context, pid int) *waitspb.Process {
	s := c.sample(ctx, pid)
	if s == nil {
		return nil
	}
	p := &waitspb.Process{Pid: uint32(pid), Command: proc.Escape(s.Name)}
	if t := c.taskOf[pid]; t != nil {
		p.Job, p.Task, p.InJob = t.Task().Job, t.Task().Attempt.Task, c.inJob[t]
	}
	for _, t := range s.Threads {
		p.Threads = append(p.Threads, c.thread(ctx, s, t))
	}
	// `dcctl lock run` goes on only with its lock or its command. Its other threads watch the session.
	isMain := func(t *waitspb.Thread) bool { return Kind(t.Kind) == Lock || Kind(t.Kind) == Child }
	if i := slices.IndexFunc(p.Threads, isMain); i >= 0 && s.Name == "dcctl" {
		p.Threads = p.Threads[i : i+1]
	}
	return p
}

// readMount notes the blocked requests, and returns the holds of some locks. Those who wait for one of the locks are
// wanted too, because they may be ahead in its queue.
func (c *sampler) readMount(ctx context.Context, mount *fs.Mounted, locks []*waitspb.LockID) (list []*waitspb.Hold) {
	ids := map[synth.LockID]bool{}
	for _, id := range locks {
		ids[decodeID(id)] = true
	}
	holds := mount.Holds(ids) // first, so that a holder that is found blocked cannot have released before it blocked
	for _, w := range mount.Waits() {
		if c.requests[int(w.Thread)] = w; w.Lock != nil && ids[w.Lock.ID] {
			c.want([]int{int(w.Lock.PID)})
		}
	}
	for _, h := range holds {
		if releasers, thread := c.releasers(ctx, h); len(releasers) > 0 {
			list = append(list, &waitspb.Hold{
				Lock: encodeLock(h.ClusterLock), Locker: h.PID, Releasers: c.want(releasers), Thread: thread,
			})
		}
	}
	return list
}

// having returns those of some processes that have a matching descriptor, or whose descriptors could not be read.
func (c *sampler) having(ctx context.Context, pids []int, match func(host.OpenFile) bool) []int {
	return slices.DeleteFunc(slices.Clone(pids), func(pid int) bool {
		s := c.sample(ctx, pid)
		return s == nil || s.Files != nil && countFiles(s, match) == 0
	})
}

func countFiles(s *host.Sample, match func(host.OpenFile) bool) (n int) {
	for _, f := range s.Files {
		if match(f) {
			n++
		}
	}
	return n
}

func encodeLock(l synth.ClusterLock) *waitspb.Lock {
	return &waitspb.Lock{Id: encodeID(l.ID), Start: l.Start, End: l.End, Exclusive: l.Exclusive, Owner: l.Owner}
}

func encodeID(id synth.LockID) *waitspb.LockID {
	return &waitspb.LockID{Name: []byte(id.Name), RowKey: []byte(id.RowKey), Ino: id.Ino, Flock: id.Flock}
}

func decodeID(id *waitspb.LockID) synth.LockID {
	return synth.LockID{
		Name: string(id.GetName()), RowKey: string(id.GetRowKey()), Ino: id.GetIno(), Flock: id.GetFlock(),
	}
}
