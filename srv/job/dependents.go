package job

import (
	"context"
	"math"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

// maxDependents is how many jobs the refusal to remove a user names.
const maxDependents = 20

// Dependents names the jobs that would be killed, or lose tasks, if a user were removed. It is for daemons.
func (s *Service) Dependents(ctx context.Context, r *dcpb.JobsDependentsRequest) (*dcpb.JobsDependents, error) {
	const op = "job.dependents"
	t, p, err := s.admit(op, r.Header)
	if err != nil {
		return nil, err
	}
	if !p.Daemon() {
		return nil, dc.Errorf(dc.Denied, op, "", "only a daemon may ask")
	}
	removed := policy.New(false, nil, nil).WithWithdrawals(map[uint32][]policy.Withdrawal{
		r.Uid: {{Serial: math.MaxUint64, Right: policy.RightUID}},
	})
	var names []string
	err = t.confirmed(ctx, func() error {
		for j := range t.broker.Cell.Jobs() {
			if j.Phase != work.Job_STOPPING && t.enforce(removed, j) != nil {
				names = append(names, j.Name)
			}
		}
		return nil
	})
	slices.Sort(names)
	names = slices.Compact(names)
	shown := min(len(names), maxDependents)
	return &dcpb.JobsDependents{Names: names[:shown], More: uint32(len(names) - shown)}, err
}
