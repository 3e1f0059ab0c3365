package job

import (
	"cmp"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// AdmitDebugger makes the checks of Exec, also for an attempt that has ended: a task's memory is worth as much as a
// shell in it. It returns the name of the attempt's job, and needs Auth.
func (s *Attempts) AdmitDebugger(h *dcpb.Header, a *work.Attempt) (name string, err error) {
	if err := s.admit(h, a); err != nil {
		return "", err
	}
	p := rpc.Principal(h)
	recorded, err := s.admitFile(p, a, dc.VerbExec, "exec")
	if err != nil {
		return "", err
	}
	t := *recorded
	if t.Spec == nil {
		if t.Spec, err = jobspec.ParseKept(t.Text, t.Sbatch); err != nil {
			return "", err
		}
	}
	return t.Job, dc.Wrap(cmp.Or(checkOwner(p, t.Job, ownerOf(&t)), s.checkWidening(p, &t)), "debug", t.Job)
}
