package client

import (
	"context"

	"missingos/srv/dcpb"
)

// SubmitSSHSession submits the job of a session. The principal of ctx and withdrawal are those of one AuthSSHCaller.
func (j *Jobs) SubmitSSHSession(ctx context.Context, spec []byte, withdrawal uint64) error {
	_, err := callJobs(ctx, j, j.c.Mutate, dcpb.JobsClient.Submit, func(h *dcpb.Header) *dcpb.JobsSubmitRequest {
		return &dcpb.JobsSubmitRequest{Header: h, Spec: spec, SshWithdrawal: withdrawal}
	})
	return err
}
