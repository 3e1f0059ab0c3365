package job

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// Replacing a leader that nodes cannot connect to can take longer than the rest of their leases. Its own calls still
// arrive, or it would have lost an election, so it renews the leases by calling the nodes.
const (
	silentAfter  = holdFor + time.Second // a node's next heartbeat is overdue
	renewEvery   = time.Second
	renewTimeout = 3 * time.Second
	maxRenewals  = 256 // under way at the same time
)

// Agents is how the leader calls the Leases of other nodes; *client.Jobs is one.
type Agents interface {
	BeginRenewal(ctx context.Context, n dc.NodeID) (ticket uint64, err error)
	Renew(ctx context.Context, n dc.NodeID, ticket uint64, lease time.Duration, of []*work.Attempt) error
}

// renewSilent calls the nodes that have tasks and whose heartbeats have stopped, until ctx ends.
func (t *term) renewSilent(ctx context.Context) {
	if t.cfg.Agents == nil {
		return
	}
	var calls errgroup.Group
	calls.SetLimit(maxRenewals)
	for ; ctx.Err() == nil; retry.Sleep(ctx, renewEvery) {
		for node, l := range t.silent() {
			calls.Go(func() error {
				if err := t.renew(ctx, node, l.epoch); err != nil {
					t.cfg.Log.Debug("renewal of a silent node's lease", "peer", node.String(), "err", err)
				}
				t.lock()
				defer t.mu.Unlock()
				l.calling = false
				return nil
			})
		}
	}
	_ = calls.Wait()
}

// silent gives the leases to renew, and marks them. A node that stays silent must lose its tasks in the end, because
// it can neither take orders nor report.
func (t *term) silent() map[dc.NodeID]*lease {
	t.lock()
	defer t.mu.Unlock()
	now, found := time.Now(), map[dc.NodeID]*lease{}
	for node, l := range t.leases {
		silence := min(now.Sub(l.heard), now.Sub(l.began))
		if silence < silentAfter || silence > dc.JobRenewSilent || l.calling || l.ending {
			continue
		}
		if n := t.broker.Cell.Node(node); !n.Restarting && len(n.Allocations) > 0 {
			l.calling, found[dc.NodeID(node)] = true, l
		}
	}
	return found
}

// renew takes the steps of Sync in the same order: the node notes the time, then this leader is confirmed and restarts
// its count, and only then the node is told.
func (t *term) renew(ctx context.Context, node dc.NodeID, epoch uint64) error {
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	ticket, err := t.cfg.Agents.BeginRenewal(ctx, node)
	if err != nil {
		return err
	}
	var attempts []*work.Attempt
	err = t.confirmed(ctx, func() error {
		l, err := t.leaseLocked(uint64(node), epoch)
		if err != nil {
			return err
		}
		l.renewed = time.Now()
		n := t.broker.Cell.Node(uint64(node))
		for _, a := range n.Allocations {
			if j, task := a.Version.Job, a.Task(); task.Fence > n.LostThrough && !task.Kill && !j.Kill {
				attempts = append(attempts, &work.Attempt{Job: j.Id, Task: task.Index, Number: task.Attempt})
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return t.cfg.Agents.Renew(ctx, node, ticket, dc.SessionTTL, attempts)
}

// A Lessee runs tasks under its node's lease; *agent.Agent is one.
type Lessee interface {
	BeginRenewal() (ticket uint64)
	Renew(ticket uint64, lease time.Duration, attempts []*work.Attempt) error
}

// Leases takes the leader's renewals on every node that runs tasks. It answers dc.Unavailable until Serve is called.
type Leases struct {
	dcpb.UnimplementedLeasesServer
	lessee atomic.Pointer[Lessee]
}

// Register adds it to a server.
func (s *Leases) Register(r grpc.ServiceRegistrar) { dcpb.RegisterLeasesServer(r, s) }

// Serve passes renewals to l from now on.
func (s *Leases) Serve(l Lessee) { s.lessee.Store(&l) }

// Begin notes the time from which a renewal counts.
func (s *Leases) Begin(_ context.Context, r *dcpb.LeasesBeginRequest) (*dcpb.LeasesBeginReply, error) {
	l, err := s.admit(r.Header)
	if err != nil {
		return nil, err
	}
	return &dcpb.LeasesBeginReply{Ticket: l.BeginRenewal()}, nil
}

// Renew moves the deadlines of the attempts that it names.
func (s *Leases) Renew(_ context.Context, r *dcpb.LeasesRenewRequest) (*dcpb.LeasesRenewReply, error) {
	l, err := s.admit(r.Header)
	if err != nil {
		return nil, err
	}
	return &dcpb.LeasesRenewReply{}, l.Renew(r.Ticket, time.Duration(r.LeaseMs)*time.Millisecond, r.Attempts)
}

func (s *Leases) admit(h *dcpb.Header) (Lessee, error) {
	if p, err := rpc.Authorize(h, dc.VerbAdmin, "jobs"); err != nil || !privileged(p) {
		return nil, dc.Errorf(dc.Denied, "job.renew", "", "only a node's daemon may do that")
	}
	l := s.lessee.Load()
	if l == nil {
		return nil, dc.Errorf(dc.Unavailable, "job.renew", "", "this node does not run tasks yet")
	}
	return *l, nil
}
