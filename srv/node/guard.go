package node

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/replica"
	"missingos/srv/tree"
)

// isWorker tells whether this node is a worker.
func (n *Node) isWorker() bool { return n.id.Certificate().Worker }

// openGuard makes the guard with the rows of the node's own services. Raft, Recovery and Daemon have none, which closes
// them to workers.
func (n *Node) openGuard(g *gate) error {
	n.records = guard.NewRecords(recordSource{n}, func() time.Time { return n.clock.now() })
	n.guard = guard.New(guard.Config{
		Self: n.id.Node, Worker: g.worker, Records: n.records, Audit: n.trees.audit,
		Rules:   func() *policy.Rules { return n.auth.Rules() },
		Changed: func() <-chan struct{} { return n.auth.Changed() },
	})
	return n.guard.Add(guard.Table{
		dcpb.Join_Join_FullMethodName:     {Class: guard.Open},
		dcpb.Clock_Wall_FullMethodName:    {Class: guard.Node, Check: guard.For(checkProbe)},
		dcpb.Relay_Forward_FullMethodName: {Class: guard.User, Check: guard.For(n.checkForward)},
	})
}

func checkProbe(_ context.Context, c *guard.Call, req *dcpb.ClockRequest) error {
	if c.Worker && (req.ConfirmGroup != 0 || req.MeasureGroup != 0 || req.Stopping) {
		return dc.Errorf(dc.Denied, "probe", "", "a worker has no replica to confirm or to mark")
	}
	return nil
}

// checkForward keeps a worker from using the relay's identity. The nodes that are asked run the method's own check.
func (n *Node) checkForward(_ context.Context, c *guard.Call, req *dcpb.RelayRequest) error {
	if c.Worker && n.guard.Class(req.Method) != guard.User {
		return dc.Errorf(dc.Denied, "relay", req.Method, "this method is not forwarded for a worker")
	}
	return nil
}

// recordSource implements guard.Source.
type recordSource struct{ n *Node }

func (s recordSource) Logins(ctx context.Context, nodes []uint64) ([]*dcpb.AuthLogin, error) {
	var reply *dcpb.AuthStandingReply
	ask := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewAuthClient(cc).Standing(ctx, &dcpb.AuthStandingRequest{Header: h, Nodes: nodes})
		return err
	}
	err := s.n.client.Query(ctx, dc.MetaGroup, ask)
	return reply.GetLogins(), err
}

func (s recordSource) Placed(ctx context.Context, nodes []uint64) ([]*work.Placed, error) {
	group, err := s.n.client.Group(dc.KindJobs)
	if err != nil {
		return nil, err
	}
	var reply *dcpb.JobsPlaced
	ask := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewJobsClient(cc).Placed(ctx, &dcpb.JobsPlacedRequest{Header: h, Nodes: nodes})
		return err
	}
	err = s.n.client.Query(ctx, group, ask)
	return reply.GetPlaced(), err
}

// kindView implements tree.Env.ReplicasOf.
type kindView struct {
	replicasView
	kind string
}

var _ tree.Replicas = kindView{}

func (v kindView) Leading(g dc.GroupID) (replica.Replica, error) {
	r, err := v.replicasView.Leading(g)
	if err == nil && !v.has(r) {
		return nil, dc.Errorf(dc.Invalid, "route", g.String(), "this is no group of the kind %s", v.kind)
	}
	return r, err
}

func (v kindView) Local(g dc.GroupID) (replica.Replica, bool) {
	if r, ok := v.replicasView.Local(g); ok && v.has(r) {
		return r, true
	}
	return nil, false
}

func (v kindView) has(r replica.Replica) bool { return r.(*member).kind.Name == v.kind }
