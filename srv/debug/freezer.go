package debug

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/debug/debugpb"
	"missingos/srv/guard"
)

// A Freezer tells which tasks of a job are frozen on this node.
type Freezer struct {
	debugpb.UnimplementedFreezerServer
	Node *Node
	Now  func() time.Time // the cluster's time
}

// Register adds the service to a server.
func (f *Freezer) Register(r grpc.ServiceRegistrar) { debugpb.RegisterFreezerServer(r, f) }

// Guard says who may call the service from a worker.
func (f *Freezer) Guard() guard.Table {
	return guard.Table{debugpb.Freezer_State_FullMethodName: {Class: guard.User}}
}

// State implements debugpb.FreezerServer.
func (f *Freezer) State(_ context.Context, r *debugpb.StateRequest) (*debugpb.StateReply, error) {
	verb, file := dc.VerbRead, "status"
	if r.ForCtl {
		verb, file = dc.VerbWrite, "ctl"
	}
	tasks, err := f.Node.Tasks(r.Header, r.Job, verb, file)
	if err != nil {
		return nil, err
	}
	reply := &debugpb.StateReply{}
	cluster, local := f.Now(), time.Now()
	for _, p := range tasks {
		s := p.FreezeState()
		t := &debugpb.TaskState{
			Task: p.Task().Attempt.Task, Ordered: s.Ordered, Frozen: s.Frozen, Busy: s.Busy, Debugged: s.Debugged,
		}
		if !s.Since.IsZero() {
			t.FrozenNs = cluster.Add(s.Since.Sub(local)).UnixNano()
		}
		reply.Tasks = append(reply.Tasks, t)
	}
	return reply, nil
}
