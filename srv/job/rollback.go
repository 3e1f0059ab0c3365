package job

import (
	"bytes"
	"slices"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
)

// keepsVersions tells whether a run that c begins gets the versions of the last one. A service of Compose does not,
// unless it is rolled back or the start asks for that: `dcctl compose` of 0.15 and earlier fails if what it has started
// is not at version 1.
func (t *term) keepsVersions(c *command.JobsCommand) bool {
	if c.GetSubmit() == nil && c.GetControl() == nil || t.cfg.Formats.Check(dc.Format016) != nil {
		return false
	}
	version := c.GetSubmit().GetVersion()
	if control := c.GetControl(); control != nil {
		if control.Verb == work.Control_ROLLBACK || control.Verb == work.Control_START && control.Number != 0 {
			return true
		}
		_ = t.replica.Local(func(rd storage.Reader) error { // the proposal fails too
			if j := job.ByID(rd, control.Job); j != nil && j.Ended() {
				version = job.Spec(rd, j.Id, j.Version)
			}
			return nil
		})
	}
	if !bytes.Contains(version.GetSpec(), []byte(composeVariable)) { // most specs need not be parsed
		return true
	}
	spec, err := jobspec.ParseKept(version.Spec, version.Sbatch)
	return err != nil || spec.Env[composeVariable] == ""
}

// resolveRollback gives a rollback without a version its number, if the job has had no update since it was stopped. A
// stop erases what tells the state machine that the latest version is itself a rollback, and a start does not bring
// that back. The rights to run the version are checked afterwards, as if the caller had named it.
func (t *term) resolveRollback(c *work.Control) (resolved *work.Control, refusal, _ error) {
	resolved = c
	if c.GetVerb() != work.Control_ROLLBACK || c.Number != 0 || c.Task != nil ||
		t.cfg.Formats.Check(dc.Format016) != nil {
		return c, nil, nil
	}
	err := t.replica.Local(func(rd storage.Reader) error {
		j := job.ByID(rd, c.Job)
		if j == nil || !lastingKind(j.Kind) || !j.Ended() && (j.Version != j.FirstVersion || j.Pull != 0) {
			return nil
		}
		var version uint32
		if version, refusal = versionBefore(rd, j); refusal == nil {
			resolved = &work.Control{Job: c.Job, Verb: c.Verb, Number: version}
		}
		return nil
	})
	return resolved, refusal, err
}

// versionBefore returns the latest version whose tasks differ from the present ones, or the stable one if an update
// was under way.
func versionBefore(rd storage.Reader, j *work.Job) (uint32, error) {
	refuse := func(why string) (uint32, error) {
		return 0, dc.Errorf(dc.Invalid, "job.control", j.Name, "%s", why)
	}
	shape := func(version uint32) *work.Shape { return job.Shape(rd, &work.Job{Id: j.Id, Version: version}) }
	digest, latest := shape(j.Version).Digest, job.Spec(rd, j.Id, j.Version)
	alike := func(version uint32) bool {
		return bytes.Equal(shape(version).Digest, digest) && job.SameImages(job.Spec(rd, j.Id, version), latest)
	}
	earlier := slices.DeleteFunc(job.Versions(rd, j.Id), func(version uint32) bool { return version == j.Version })
	slices.Reverse(earlier)
	stable := slices.IndexFunc(earlier, func(version uint32) bool { return shape(version).Effective == j.Stable })
	other := slices.IndexFunc(earlier, func(version uint32) bool { return !alike(version) })
	switch {
	case len(earlier) == 0:
		return refuse("there is no version to go back to; see versions/")
	case j.Stable != j.Effective && stable >= 0 && !alike(earlier[stable]):
		return earlier[stable], nil
	case other < 0:
		return earlier[0], nil
	case slices.ContainsFunc(earlier[other:], alike):
		return refuse("the latest version is itself a return to an earlier one; to go further, name one of versions/")
	}
	return earlier[other], nil
}
