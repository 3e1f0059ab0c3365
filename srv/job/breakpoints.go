package job

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/storage"
)

// Breakpoints does the leader's work for the breakpoints of jobs.
type Breakpoints interface {
	// Lead runs for as long as this node leads the jobs group.
	Lead(context.Context)
	// Note gets each new record of a job that has had breakpoints. It must not block or change the record.
	Note(*work.Job)
	// BeforeThaw is called before a user's thaw is proposed.
	BeforeThaw(ctx context.Context, job uint64)
}

// AdmitBreakpoints checks that the sender of a request may freeze a job. It returns the job, and the sender with all
// that limits it, which for a task includes its mounts.
func (s *Service) AdmitBreakpoints(ctx context.Context, h *dcpb.Header, id uint64) (*work.Job, dc.Principal, error) {
	t, p, err := s.admit("job.breakpoints", h)
	if err == nil {
		_, _, err = t.admitControl(ctx, p, &work.Control{Job: id, Verb: work.Control_PAUSE})
	}
	var j *work.Job
	if err == nil {
		err = t.replica.View(ctx, func(rd storage.Reader) (err error) {
			j, err = find(rd, &dcpb.JobsQuery{Job: id})
			return err
		})
	}
	if err != nil {
		return nil, p, err
	}
	if p.UID != 0 && p.UID != j.Owner.GetUid() {
		return nil, p, dc.Errorf(dc.NotOwner, "", j.Name, "the job belongs to user %d", j.Owner.GetUid())
	}
	by, err := t.submitter(p)
	return j, by.Principal, err
}

// prepareBreakpoints is called for each command that has been admitted. A breakpoint names its writer, so only a daemon
// may store one.
func (c *Config) prepareBreakpoints(ctx context.Context, p dc.Principal, control *work.Control) error {
	switch verb := control.Verb; {
	case control.Breakpoints != nil || verb == work.Control_SET_BREAKPOINTS || verb == work.Control_HIT_BREAKPOINT:
		if !p.Daemon() {
			return dc.Errorf(dc.Denied, "job.control", "", "breakpoints are set through /dc/debug")
		}
		return c.Formats.Check(dc.Format012)
	case verb == work.Control_THAW && c.Breakpoints != nil:
		c.Breakpoints.BeforeThaw(ctx, control.Job)
	}
	return nil
}

func (c *Config) hideBreakpoints(p dc.Principal, j *work.Job) {
	if j.GetBreakpoints() == nil {
		return
	}
	allowed := c.Auth.Rules().Decide(p, dc.VerbRead, "debug/"+j.Name+"/when", false).Allow
	if !allowed || checkOwner(p, j.Name, j.Owner) != nil {
		j.Breakpoints = nil
	}
}

func (t *term) leadBreakpoints(ctx context.Context) {
	if t.cfg.Breakpoints != nil {
		t.cfg.Breakpoints.Lead(ctx)
	}
}

func (t *term) noteBreakpoints(jobs []*work.Job) {
	for _, j := range jobs {
		if j.Breakpoints != nil && t.cfg.Breakpoints != nil {
			t.cfg.Breakpoints.Note(j)
		}
	}
}
