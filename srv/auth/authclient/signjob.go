package authclient

import (
	"context"

	"missingos/srv/dcpb"
)

// SignJob gets a certificate for a job that has a task on this node, and the authorities to trust (DER). It speaks as
// the daemon.
func (c *Client) SignJob(ctx context.Context, job uint64, csr []byte) (cert []byte, authorities [][]byte, err error) {
	var reply *dcpb.AuthSignJobReply
	err = c.Query(c.asDaemon(ctx), func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) (err error) {
		reply, err = s.SignJob(ctx, &dcpb.AuthJobRequest{Header: h, Job: job, Csr: csr})
		return err
	})
	return reply.GetCertificate(), reply.GetAuthorities(), err
}
