package client

import (
	"context"

	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

// Restored gives a page of the jobs that a restore has stopped, after a name. The page may be empty although more
// follow. next is the name to go on after, or "" at the end.
func (j *Jobs) Restored(ctx context.Context, after string) (jobs []*work.Restored, next string, _ error) {
	reply, err := queryJobs(ctx, j, dcpb.JobsClient.Restored, &dcpb.JobsQuery{Name: after})
	return reply.GetJobs(), reply.GetNext(), err
}
