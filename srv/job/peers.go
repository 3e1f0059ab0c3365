package job

import (
	"crypto/sha256"
	"fmt"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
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

// startingPeers are the lists for a task of v that starts while latestPeers has none: those that its running tasks
// have been given last. They are empty if that version is no longer kept, since it may have shut a peer out.
func startingPeers(v *scheduler.Version, stored func(number uint32) *work.Version) *work.Peers {
	for number := v.Job.Version - 1; number > v.Record.Number; number-- {
		record := stored(number)
		if record == nil {
			return &work.Peers{}
		}
		if rightsOf(record) != rightsOf(v.Record) {
			continue
		}
		if spec, err := jobspec.ParseKept(record.Spec, record.Sbatch); err == nil && spec.HasLivePeers() {
			return spec.Peers()
		}
	}
	return v.Peers()
}

// assignPeers gives startingPeers to an assignment that has a task to start.
func assignPeers(r replica.Replica, as *work.Assignment, v *scheduler.Version) error {
	if as.Peers != nil || as.Spec == nil || !v.HasLivePeers() {
		return nil
	}
	return r.Local(func(rd storage.Reader) error {
		as.Peers = startingPeers(v, func(number uint32) *work.Version { return job.Spec(rd, as.Job, number) })
		return nil
	})
}
