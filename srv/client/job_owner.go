package client

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// Chown gives a job to a user of /dc/auth.
func (j *Jobs) Chown(ctx context.Context, job uint64, user string) error {
	if err := j.c.cfg.Formats.Check(dc.Format014); err != nil {
		return err
	}
	_, err := callJobs(ctx, j, j.c.Mutate, dcpb.JobsClient.Chown, func(h *dcpb.Header) *dcpb.JobsChownRequest {
		return &dcpb.JobsChownRequest{Header: h, Job: job, User: user}
	})
	return err
}

// Dependents names the first jobs that the removal of a user would stop, and counts the others. It speaks as the
// daemon.
func (j *Jobs) Dependents(ctx context.Context, uid uint32) (names []string, more int, _ error) {
	ctx = dc.WithPrincipal(ctx, dc.System(j.c.Node()))
	r, err := callJobs(ctx, j, j.c.Query, dcpb.JobsClient.Dependents, func(h *dcpb.Header) *dcpb.JobsDependentsRequest {
		return &dcpb.JobsDependentsRequest{Header: h, Uid: uid}
	})
	return r.GetNames(), int(r.GetMore()), err
}
