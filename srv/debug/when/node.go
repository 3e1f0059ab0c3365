package when

import (
	"cmp"
	"context"
	"sync"

	"google.golang.org/grpc"

	"missingos/scheduler/agent"
	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/debug"
	"missingos/srv/debug/when/whenpb"
	"missingos/srv/guard"
	"missingos/srv/tree"
)

// A Node matches breakpoints against the tasks of this node.
type Node struct {
	whenpb.UnimplementedTaskBreakpointsServer
	env   *tree.Env
	debug *debug.Node
	warn  func(t *driver.Task, text string)

	mu    sync.Mutex
	tasks map[*driver.Process]*task // of the jobs that have had breakpoints
}

// NewNode makes a Node. warn adds a line to the log of a task's job.
func NewNode(env *tree.Env, local *debug.Node, warn func(t *driver.Task, text string)) *Node {
	n := &Node{env: env, debug: local, warn: warn, tasks: map[*driver.Process]*task{}}
	local.Driver.Extend(driver.Extension{Wrote: func(p *driver.Process) {
		if t := n.find(p); t != nil {
			chans.Wake(t.wrote)
		}
	}})
	return n
}

// Register adds the gRPC service.
func (n *Node) Register(r grpc.ServiceRegistrar) { whenpb.RegisterTaskBreakpointsServer(r, n) }

// Guard returns the rows of the service.
func (n *Node) Guard() guard.Table {
	return guard.Table{whenpb.TaskBreakpoints_Armed_FullMethodName: {Class: guard.User}}
}

// Watch is agent.Config.Breakpoints, for an agent that runs its tasks with the node's driver.
func (n *Node) Watch(p agent.Process) agent.TaskWatcher {
	t := newTask(n, p.(*driver.Process))
	n.mu.Lock()
	defer n.mu.Unlock()
	n.tasks[t.process] = t
	return t
}

// Armed implements the RPC.
func (n *Node) Armed(_ context.Context, r *whenpb.ArmedRequest) (*whenpb.ArmedReply, error) {
	processes, err := n.debug.Tasks(r.Header, r.Job, dc.VerbWrite, "when")
	reply := &whenpb.ArmedReply{}
	for _, p := range processes {
		if t := n.find(p); t != nil && t.armed.Load() >= r.Revision {
			reply.Fences = append(reply.Fences, p.Task().Fence)
			reply.Problem = cmp.Or(reply.Problem, t.problem())
		}
	}
	return reply, err
}

// Logged is told of each line that a task appends to /dc/log/all, before the write returns.
func (n *Node) Logged(who dc.Principal, line []byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for p, t := range n.tasks {
		if p.Task().Job == who.Job {
			t.matchAppended(who.PID, line)
		}
	}
}

func (n *Node) find(p *driver.Process) *task {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.tasks[p]
}

func (n *Node) forget(p *driver.Process) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.tasks, p)
}
