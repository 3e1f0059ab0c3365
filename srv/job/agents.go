package job

import (
	"context"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/scheduler"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage/command"
)

const (
	// holdFor is how long an answer is held back when nothing changes: less than a client waits for one.
	holdFor = 2 * time.Second
	// perNode times the number of nodes is the least time between two new orders to one node, so that a large cell is told much at once.
	perNode = 100 * time.Microsecond

	maxSpecsBytes  = dc.MiB // in one answer
	maxReasonBytes = 512
	foldBytes      = 256 * dc.KiB // reports are folded into one command until it has this size
)

// Register records what a node offers, and gives the epoch of its lease.
func (s *Service) Register(ctx context.Context, r *dcpb.JobsRegisterRequest) (*dcpb.JobsRegisterReply, error) {
	t, id, err := s.agent("job.register", r.Header)
	if err != nil {
		return nil, err
	}
	n := &work.Node{}
	proto.Merge(n, r.Node)
	n.Id, n.Former = id, false
	n = s.cfg.recordOf(n)
	res, err := t.do(replica.Freeing(ctx), rpc.RequestID(r.Header), &command.JobsCommand{Op: &command.JobsCommand_Register{Register: n}})
	return &dcpb.JobsRegisterReply{Epoch: res.GetNumber()}, err
}

// Sync renews a node's lease and answers when its orders are not what it has seen, or after a while. dc.Stale if the lease has ended.
func (s *Service) Sync(ctx context.Context, r *dcpb.JobsSyncRequest) (*work.Orders, error) {
	t, id, err := s.agent("job.sync", r.Header)
	if err != nil {
		return nil, err
	}
	beat, came, orders := r.Heartbeat, time.Now(), &work.Orders{}
	if beat.GetLeaving() {
		_, err := t.do(replica.Freeing(ctx), t.replica.NewID(), expiry(&work.Node{Id: id, Epoch: beat.Epoch, SaidNs: beat.SaidNs}))
		return orders, err
	}
	if err := t.followMap(ctx, id, beat.GetEpoch()); err != nil {
		return nil, err
	}
	t.forgetDeleted(ctx, id, beat.GetDeleted())
	t.hold(ctx, id, beat)
	// The round that confirms leadership begins now: no later leader has begun to count before.
	held := time.Since(came)
	return orders, t.confirmed(ctx, func() error {
		l, err := t.leaseLocked(id, beat.GetEpoch())
		if err != nil {
			return err
		}
		n := t.broker.Cell.Node(id)
		l.renewed = time.Now()
		orders.Revision, orders.LeaseMs = n.Revision, (held + dc.SessionTTL).Milliseconds()
		if beat.Restarting {
			orders.LeaseMs = l.ttl.Milliseconds()
		}
		if orders.Same = n.Revision == beat.Seen; !orders.Same {
			l.ordered, orders.Removed = l.renewed, removedOn(n)
			withVersions := s.cfg.Formats.Check(dc.Format012) == nil
			if err := assign(t.replica, s.cfg.Auth.Rules(), n, orders, withVersions); err != nil {
				return err
			}
			if s.cfg.Auth.Rules().Enforce() {
				containAll(orders)
			}
		}
		return nil
	})
}

// hold takes in a heartbeat, and returns when it is to be answered.
func (t *term) hold(ctx context.Context, id uint64, beat *work.Heartbeat) {
	t.lock()
	l, err := t.leaseLocked(id, beat.GetEpoch())
	if err != nil {
		t.mu.Unlock()
		return
	}
	n := t.broker.Cell.Node(id)
	if l.heard = time.Now(); t.broker.Measure(n, work.AmountOf(beat.Slack)) {
		chans.Wake(t.changed)
	}
	most := min(holdFor, time.Duration(beat.WaitMs)*time.Millisecond)
	least := l.ordered.Add(min(most, (time.Duration(len(t.leases)) * perNode).Truncate(10*time.Millisecond)))
	same, news := n.Revision == beat.Seen, t.nodeNews.of(id)
	t.mu.Unlock()
	if same {
		t.await(ctx, news, most)
	}
	if left := time.Until(least); left > 0 {
		t.await(ctx, nil, left)
	}
}

// assign fills in what a node is to run. A task that is told its version may rely on every later leader to narrow what
// it submits, so that waits for the gate.
func assign(r replica.Replica, rules *policy.Rules, n *scheduler.Node, orders *work.Orders, withVersions bool) error {
	byVersion, specs := map[*scheduler.Version]*work.Assignment{}, 0
	for _, a := range n.Allocations {
		j, t := a.Version.Job, a.Task()
		if t.Fence <= n.LostThrough {
			continue
		}
		as := byVersion[a.Version]
		if as == nil {
			as = &work.Assignment{Job: j.Id, Name: j.Name, Count: j.Count, Paused: j.Paused, Signals: j.Signals}
			as.Owner = presentOwner(rules, j.Owner)
			as.Sbatch, as.ByRoot = a.Version.Record.Sbatch, a.Version.Record.ByRoot
			as.Breakpoints, as.LowPorts, as.Ids = j.Breakpoints, a.Version.Record.AnyLocal, j.Ids
			as.Image, as.Peers = a.Version.Record.Image, latestPeers(a.Version)
			as.ProgramImages, as.Unreserved = a.Version.Record.ProgramImages, a.Version.Record.Unreserved
			if withVersions {
				as.Version, as.Delegation = a.Version.Record.Number, a.Version.Record.Delegation
			}
			byVersion[a.Version], orders.Assignments = as, append(orders.Assignments, as)
		}
		started := t.State == work.Task_RUNNING
		switch {
		case started || as.Spec != nil:
		case specs > maxSpecsBytes:
			orders.Revision = 0
		default:
			as.Spec, specs = a.Version.Record.Spec, specs+len(a.Version.Record.Spec)
		}
		as.Allocations = append(as.Allocations, &work.Allocation{
			Task: t.Index, Attempt: t.Attempt, Fence: t.Fence, Started: started, Stop: !t.Staying() || j.Phase == work.Job_STOPPING, Kill: t.Kill || j.Kill,
			BackupOf: j.Stages.BackupOf(t.Index), WithdrawMs: uint32(withdrawDelay(a.Version, t).Milliseconds()),
		})
	}
	for v, as := range byVersion {
		if err := assignPeers(r, as, v); err != nil {
			return err
		}
	}
	return assignHomes(r, orders)
}

// containAll has a node contain the tasks of older jobs too, even if it has not yet heard that the mode is enforce.
func containAll(orders *work.Orders) {
	for _, as := range orders.Assignments {
		if !as.Delegation.GetContained() {
			as.Delegation = proto.CloneOf(as.Delegation.OrOwner(as.Owner))
			as.Delegation.Contained = true // the node ignores it for host: true
		}
	}
}

type report struct {
	outcomes []*work.Outcome
	bytes    int
	done     chan struct{}
}

// Report takes what became of a node's tasks, and returns when that is committed.
func (s *Service) Report(ctx context.Context, r *dcpb.JobsReportRequest) (*dcpb.JobsText, error) {
	t, id, err := s.agent("job.report", r.Header)
	if err != nil {
		return nil, err
	}
	one := report{done: make(chan struct{})}
	for _, o := range r.Outcomes {
		if o.Node != id || len(o.Reason) > maxReasonBytes || len(o.Gpus) > dc.MaxNodeDevices {
			o = proto.CloneOf(o) // a caller in this process still has it
			o.Node, o.Reason = id, strings.ToValidUTF8(o.Reason[:min(len(o.Reason), maxReasonBytes)], "")
			o.Gpus = o.Gpus[:min(len(o.Gpus), dc.MaxNodeDevices)]
		}
		if o, err = s.cfg.boundPrograms(o); err != nil {
			return nil, err
		}
		one.outcomes, one.bytes = append(one.outcomes, o), one.bytes+proto.Size(o)
	}
	if len(one.outcomes) > dc.MaxPlanSteps || one.bytes > dc.MaxCommandBytes/2 {
		return nil, dc.Errorf(dc.TooLarge, "job.report", "", "%d outcomes of %d bytes are too many for one command", len(one.outcomes), one.bytes)
	}
	undecided := t.releaseReported(ctx, one.outcomes)
	for queue := t.reports; ; queue = nil {
		select {
		case queue <- one:
		case <-one.done:
			_ = t.releaseSources(ctx, t.dropAwaited(undecided, nil)) // or watchSources does
			return &dcpb.JobsText{}, nil
		case <-t.over:
			return nil, dc.Errorf(dc.Unavailable, "job.report", "", "%w", errOver)
		case <-ctx.Done():
			return nil, dc.Wrap(ctx.Err(), "job.report", "")
		}
	}
}

// foldReports commits all reports that have come during the last commit as one command.
func (t *term) foldReports(ctx context.Context) {
	for {
		var batch []report
		select {
		case r := <-t.reports:
			batch = append(batch, r)
		case <-ctx.Done():
			return
		}
		all := &command.JobsReport{Outcomes: batch[0].outcomes}
		for bytes := batch[0].bytes; bytes < foldBytes; {
			select {
			case r := <-t.reports:
				batch, all.Outcomes, bytes = append(batch, r), append(all.Outcomes, r.outcomes...), bytes+r.bytes
			default:
				bytes = foldBytes
			}
		}
		if _, err := t.insist(ctx, &command.JobsCommand{Op: &command.JobsCommand_Report{Report: all}}); err != nil {
			return
		}
		for _, r := range batch {
			close(r.done)
		}
	}
}
