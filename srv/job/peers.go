package job

import (
	"crypto/sha256"
	"fmt"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
	"missingos/storage/command"
)

// rightsOf describes what the tasks of a version have from its submitter.
func rightsOf(v *work.Version) string {
	d := v.Delegation
	return fmt.Sprintf("%t %t %t %t %q", v.ByRoot, v.AnyLocal, d.GetContained(), d.GetNarrowed(), d.GetParents())
}

// digestRights makes a submitter with other rights replace the tasks of a spec with live peers. Otherwise it could
// decide who reaches tasks that may do more than it may itself.
func digestRights(c *command.JobsSubmit, spec *jobspec.Spec) {
	if spec.HasLivePeers() {
		sum := sha256.Sum256(append([]byte(rightsOf(c.Version)), c.Shape.Digest...))
		c.Shape.Digest = sum[:len(c.Shape.Digest)]
	}
}

// latestPeers are the lists of the job's latest version, if the tasks of v are to take them.
func latestPeers(v *scheduler.Version) *work.Peers {
	latest := v.Job.Versions[v.Job.Version]
	if !v.HasLivePeers() || !latest.HasLivePeers() || rightsOf(v.Record) != rightsOf(latest.Record) {
		return nil
	}
	return latest.Peers()
}
