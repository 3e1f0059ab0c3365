package page

import (
	"context"
	"net/url"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// jobHistory is a [Jobs] that also has the versions and the events of a job.
type jobHistory interface {
	Versions(ctx context.Context, id uint64, number uint32) ([]*work.Version, error)
	Events(ctx context.Context, id, from uint64) ([]*work.Events, map[uint64]string, error)
}

// jobFile is the path below /dc of a file in a job's directory.
func jobFile(j *work.Job, file string) string { return "jobs/" + j.Name + "/" + file }

// jobWithFile finds the job called name, if the policy lets the caller read that file of it. The leader of jobs checks
// only the job's directory, and leaves its files to the mount.
func (p *page) jobWithFile(ctx context.Context, q url.Values, file string) (*work.Job, error) {
	ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	j, err := p.Jobs.Named(ctx, strings.ToValidUTF8(q.Get("name"), "?"))
	if err != nil {
		return nil, explainJobs(err)
	}
	dir := "jobs/" + j.Name
	if who, _ := dc.PrincipalOf(ctx); p.Authorize != nil { // its refusal names the rule, and is audited
		if err := p.Authorize(who, dc.VerbRead, dir); err != nil {
			return nil, err
		}
	}
	for _, path := range []string{dir, jobFile(j, file)} {
		if !p.mayRead(ctx, path) {
			return nil, errHidden(path)
		}
	}
	return j, nil
}
