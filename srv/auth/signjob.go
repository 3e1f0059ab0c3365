package auth

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// SignJob gives a node a certificate for a job that has a task on it.
func (s *Service) SignJob(ctx context.Context, req *dcpb.AuthJobRequest) (*dcpb.AuthSignJobReply, error) {
	const op = "sign a job's certificate"
	l, err := s.leading(op)
	if err != nil {
		return nil, err
	}
	p := rpc.Principal(req.Header)
	if !p.Daemon() || s.cfg.Placed == nil {
		return nil, dc.Errorf(dc.Denied, op, "", "only a node's daemon may ask for one")
	}
	if err := s.cfg.Formats.Check(dc.Format012); err != nil {
		return nil, err
	}
	placed, err := s.cfg.Placed(ctx, p.Node)
	if err != nil {
		return nil, dc.Wrap(err, op, "")
	}
	at := slices.IndexFunc(placed, func(p *work.Placed) bool { return p.Job == req.Job })
	if at < 0 {
		return nil, dc.Errorf(dc.Denied, op, "", "job %d has no task on node %s", req.Job, p.Node)
	}
	job := pki.Job{Name: placed[at].Name, ID: req.Job, UID: placed[at].Owner.GetUid(), Node: p.Node}
	job.Host, job.OwnServices = placed[at].Host, placed[at].OwnServices
	if req.Ssh {
		if !job.IsSSHGateway() {
			return nil, dc.Errorf(dc.Denied, op, "", "job %s is not the SSH gateway", job.Name)
		}
		job.UID, job.Host, job.SSH = req.Owner, false, true
	}
	var c *command.MetaCluster
	err = l.view(ctx, func(r storage.Reader) error {
		c, _ = meta.Cluster(r)
		owner, _ := userWithUID(r, job.UID)
		job.User = owner.GetName()
		return nil
	})
	if err != nil {
		return nil, err
	}
	authority, err := pki.LoadAuthority(c.Cluster, c.CaCert, c.CaKey)
	if err != nil {
		return nil, err
	}
	certificate, err := authority.IssueJob(req.Csr, job, s.cfg.Now())
	if err != nil {
		return nil, err
	}
	return &dcpb.AuthSignJobReply{Certificate: certificate, Authorities: [][]byte{c.CaCert}}, nil
}
