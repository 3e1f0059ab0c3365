package stacks

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"runtime"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/inspect"
	"missingos/srv/dc"
	"missingos/srv/debug"
	"missingos/srv/debug/stacks/stackspb"
	"missingos/srv/guard"
)

const (
	// Timeout is how long a node works on a request. It then answers with what it has.
	Timeout = 7 * time.Second
	// MaxRequests is the number of requests that a node works on at once. Others wait.
	MaxRequests = 2
)

// A Server reads the stacks of this node's tasks.
type Server struct {
	stackspb.UnimplementedStacksServer
	node     *debug.Node
	requests *semaphore.Weighted
}

// NewServer starts nothing.
func NewServer(node *debug.Node) *Server {
	return &Server{node: node, requests: semaphore.NewWeighted(MaxRequests)}
}

// Register adds the service.
func (s *Server) Register(r grpc.ServiceRegistrar) { stackspb.RegisterStacksServer(r, s) }

// Guard returns the rows of the service.
func (s *Server) Guard() guard.Table {
	return guard.Table{stackspb.Stacks_Read_FullMethodName: {Class: guard.User}}
}

// Read implements stackspb.StacksServer.
func (s *Server) Read(r *stackspb.ReadRequest, stream grpc.ServerStreamingServer[stackspb.ReadReply]) error {
	tasks, err := s.node.Tasks(r.Header, r.Job, dc.VerbRead, "stacks")
	if err != nil {
		return err
	}
	if err := stream.Send(&stackspb.ReadReply{}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(stream.Context(), Timeout, fmt.Errorf("not read within %s", Timeout))
	defer cancel()
	if s.requests.Acquire(ctx, 1) != nil {
		return dc.Errorf(dc.Busy, "", "", "the node is busy reading other stacks; try again")
	}
	defer s.requests.Release(1)
	return stream.Send(&stackspb.ReadReply{Report: collect(ctx, tasks).JSON()})
}

func collect(ctx context.Context, tasks []*driver.Process) Report {
	var targets []inspect.Target
	taskOf := map[int]*driver.Process{}
	for _, t := range tasks {
		if t.FreezeState().Frozen { // only then are its registers read with ptrace
			defer t.SuspendExitWatch()()
		}
		for _, target := range t.InspectTargets() {
			targets, taskOf[target.PID] = append(targets, target), t
		}
	}
	b := newBuilder()
	add := func(p inspect.Process) {
		index, program := taskOf[p.PID].Task().Attempt.Task, path.Base(cmp.Or(p.Program, "unknown"))
		within := taskOf[p.PID].ProgramOf(p.PID)
		for _, s := range p.Stacks {
			b.add(Group{Tasks: []uint32{index}, Program: program, Stack: s, Within: within})
		}
		for _, reason := range p.Problems {
			b.problem(program+": "+reason, index)
		}
	}
	var interpreted []inspect.Process
	inspect.Stacks(ctx, targets, func(p inspect.Process) {
		if add(p); p.Runtime != "" {
			p.Stacks, p.Problems = nil, nil
			interpreted = append(interpreted, p)
		}
	})
	var tools errgroup.Group
	tools.SetLimit(2 * runtime.GOMAXPROCS(0))
	for _, p := range interpreted {
		tools.Go(func() error {
			var err error
			if p.Stacks, err = taskOf[p.PID].RuntimeStacks(ctx, p); err != nil {
				p.Problems = []string{err.Error()}
			}
			add(p)
			return nil
		})
	}
	_ = tools.Wait()
	return b.report()
}
