package job

import (
	"bytes"
	"fmt"

	"missingos/srv/dc/work"
	"missingos/storage/command"
)

// This file passes the versions of a service or a cron job from one run to the next (docs/design/jobs.md#scheduling).

// passesVersions tells whether the next run of a job that has ended, or is nil, gets its versions.
func (s *step) passesVersions(j *work.Job) bool {
	return s.keepsVersions && j != nil && (j.Kind.Endless() || j.Kind == work.Job_CRON)
}

// submitRun makes the next run of a name from a new spec. Another user must not get the earlier specs, a service that
// has succeeded has done its work, and the task of an SSH session has only one version.
func (s *step) submitRun(c *command.JobsSubmit, before *work.Job) *openJob {
	if !s.passesVersions(before) || before.Kind != c.Shape.Kind || before.Owner.Uid != c.Owner.Uid ||
		before.Phase == work.Job_SUCCEEDED || c.Version.Delegation.GetSshUser() != "" {
		return s.create(c, before.GetLastRun()+1)
	}
	latest, version := Spec(s, before.Id, before.Version), before.Version
	if !bytes.Equal(latest.Spec, c.Version.Spec) || !SameImages(latest, c.Version) {
		version++
	}
	return s.createWithVersions(c, before, version)
}

// createWithVersions makes the run after an ended job. It gets c under the number version, and the job's earlier ones.
func (s *step) createWithVersions(c *command.JobsSubmit, before *work.Job, version uint32) *openJob {
	s.state.LastJob++
	j := s.openRun(s.state.LastJob, c, before.LastRun+1)
	for _, number := range Versions(s, before.Id) {
		if number < version {
			v := Spec(s, before.Id, number)
			v.Job = j.Id
			j.putVersion(v, load[work.Shape](s, key(rowShape, before.Id, uint64(number))))
		}
	}
	j.Version, j.FirstVersion = version-1, version
	j.begin(c)
	return j
}

// startVersion starts an ended job with one of its versions, so that the latest one never runs.
func (j *openJob) startVersion(version uint32) error {
	if err := j.admitRollback(version); err != nil {
		return err
	}
	if err := j.checkHasName(); err != nil {
		return err
	}
	j.dropPull()
	c := j.again(version)
	next := j.s.createWithVersions(c, j.Job, j.Version+1)
	if c.Shape.Count == j.shape(j.Version).Count && !c.Shape.Together { // what scale has said holds
		next.resize(j.Count)
	}
	next.tell("rolled-back", fmt.Sprintf("version %d", next.Version))
	next.takeName(j.Job)
	return nil
}
