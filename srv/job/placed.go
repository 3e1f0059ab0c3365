package job

import (
	"context"
	"slices"

	"missingos/scheduler"
	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

// Placed lists the jobs that some nodes may speak for. A task counts until its end is reported, since its node copies
// its output after it has exited.
func (s *Service) Placed(ctx context.Context, r *dcpb.JobsPlacedRequest) (*dcpb.JobsPlaced, error) {
	const op = "job.placed"
	t, asker, err := s.agent(op, r.Header)
	if err != nil {
		return nil, err
	}
	if len(r.Nodes) > dc.MaxScanPage {
		return nil, dc.Errorf(dc.TooLarge, op, "", "%d nodes exceed the limit of %d (MaxScanPage)",
			len(r.Nodes), dc.MaxScanPage)
	}
	m, listed := s.cfg.Member(dc.NodeID(asker))
	trusted := listed && !m.Worker
	reply := &dcpb.JobsPlaced{}
	return reply, t.confirmed(ctx, func() error {
		for _, id := range slices.Compact(slices.Sorted(slices.Values(r.Nodes))) {
			if n := t.broker.Cell.Node(id); n != nil {
				reply.Placed = append(reply.Placed, placedOn(s.cfg.Auth.Rules(), n, trusted || id == asker)...)
			}
		}
		return nil
	})
}

func placedOn(rules *policy.Rules, n *scheduler.Node, withSecrets bool) (all []*work.Placed) {
	byVersion := map[*scheduler.Version]*work.Placed{}
	for _, a := range n.Allocations {
		if a.Task().Fence <= n.LostThrough {
			continue
		}
		p := byVersion[a.Version]
		if p == nil {
			p = placed(rules, a.Version)
			if p.Node = n.Id; withSecrets {
				p.Secrets = a.Version.Secrets
			}
			byVersion[a.Version], all = p, append(all, p)
		}
		p.Tasks = append(p.Tasks, a.Index)
	}
	return all
}

// placed describes a version, on no node.
func placed(rules *policy.Rules, v *scheduler.Version) *work.Placed {
	j := v.Job
	return &work.Placed{
		Job: j.Id, Name: j.Name, Version: v.Record.Number, Owner: presentOwner(rules, j.Owner),
		Delegation: v.Record.Delegation.OrOwner(j.Owner), Host: v.Host,
		Mounts: v.ReachFor(j.Owner.GetUid()), Narrowed: len(v.Mounts) > 0,
		OwnServices: isWorkspace(v.Record, v.Spec) || v.Spec.Sbatch.OwnServices,
	}
}

// presentOwner is the owner of a job without the groups that it has left since.
func presentOwner(rules *policy.Rules, o *work.Owner) *work.Owner {
	hasLeft := func(gid uint32) bool { return rules.HasLeft(o.Uid, gid) }
	if !slices.ContainsFunc(o.GetGroups(), hasLeft) {
		return o
	}
	return &work.Owner{Uid: o.Uid, Gid: o.Gid, Groups: slices.DeleteFunc(slices.Clone(o.Groups), hasLeft)}
}
