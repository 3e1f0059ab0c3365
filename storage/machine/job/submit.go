package job

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/tuple"
)

// Admit says why a submission would be refused, or nil.
func Admit(r storage.Reader, c *command.JobsSubmit) error {
	const op = "job.submit"
	j := ByName(r, c.Name)
	if c.SharedName && (taken(j, c.Owner) || c.Shape.Sbatch != nil) {
		j = nil // the job gets another name
	}
	switch {
	case j == nil:
	case c.Owner.Uid != j.Owner.Uid && (c.Owner.Uid != 0 || !j.Ended()): // as an update, root's spec would be the other's to read
		return dc.Errorf(dc.Denied, op, c.Name, "the name is taken by a job of user %d", j.Owner.Uid)
	case j.Phase == work.Job_STOPPING:
		return stopping(op, j)
	case !j.Ended() && c.Shape.Workspace && !IsWorkspace(r, j):
		return dc.Errorf(dc.Busy, op, c.Name, "the name is taken by a job that is no workspace")
	case !j.Ended() && !c.Shape.Workspace && IsWorkspace(r, j):
		return dc.Errorf(dc.Busy, op, c.Name, "the job is a workspace, which an update would end; "+
			"its settings are those of `dcctl ssh start`")
	case !j.Ended() && (j.Stages != nil || c.Shape.Stages != nil):
		return dc.Errorf(dc.Busy, op, c.Name, "the job is alive, and the type mapreduce has no updates; stop it first")
	case !j.Ended() && j.Kind != c.Shape.Kind:
		return dc.Errorf(dc.Busy, op, c.Name, "a live job of type %s cannot become one of type %s; stop it first", work.Word(j.Kind), work.Word(c.Shape.Kind))
	}
	seen := map[uint64]bool{}
	for _, d := range c.Shape.After {
		other := ByName(r, d.Name)
		if other == nil {
			return dc.Errorf(dc.NotFound, op, c.Name, "after: there is no job %s; submit that first", d.Name)
		}
		if j == nil {
			continue
		}
		if path := pathTo(r, other, j.Id, seen); path != nil {
			slices.Reverse(path)
			return dc.Errorf(dc.Invalid, op, c.Name, "a cycle: %s after %.1000s", c.Name, strings.Join(path, " after "))
		}
	}
	return admitSbatch(r, c, j)
}

// IsWorkspace tells whether a job is the workspace of SSH connections.
func IsWorkspace(r storage.Reader, j *work.Job) bool {
	return load[work.Shape](r, key(rowShape, j.Id, uint64(j.Version))).GetWorkspace()
}

// taken tells whether j, which may be nil, keeps a new job of owner from having its name.
func taken(j *work.Job, owner *work.Owner) bool {
	return j != nil && (!j.Ended() || j.Owner.Uid != owner.Uid)
}

const longestName = 63 // in a spec

// numbered makes a name that no job has, of one that is taken.
func (s *step) numbered(name string) (_ string, number uint64) {
	for n := s.state.LastJob + 1; ; n++ {
		suffix := fmt.Sprintf("-%d", n)
		if free := name[:min(len(name), longestName-len(suffix))] + suffix; ByName(s, free) == nil {
			return free, n
		}
	}
}

func stopping(op string, j *work.Job) error {
	return dc.Errorf(dc.Busy, op, j.Name, "the job is stopping; read its file wait first")
}

// pathTo gives the names by which a job waits for goal, from that backwards; nil if it does not.
func pathTo(r storage.Reader, from *work.Job, goal uint64, seen map[uint64]bool) []string {
	if from.Id == goal {
		return []string{from.Name}
	}
	seen[from.Id] = true
	for _, d := range from.Awaits {
		if seen[d.Job] {
			continue
		}
		if path := pathTo(r, ByID(r, d.Job), goal, seen); path != nil {
			return append(path, from.Name)
		}
	}
	return nil
}

func (s *step) submit(c *command.JobsSubmit) error {
	if c.ChownJob != 0 {
		return s.chown(c)
	}
	if err := Admit(s, c); err != nil {
		return err
	}
	switch {
	case c.SharedName && c.Shape.Sbatch != nil:
		s.submitSbatch(c)
		return nil
	case c.SharedName && taken(ByName(s, c.Name), c.Owner):
		c.Name, _ = s.numbered(c.Name)
	}
	for n := s.state.LastJob + 1; c.Name == ""; n++ {
		if name := fmt.Sprintf("job-%d", n); ByName(s, name) == nil {
			c.Name = name
		}
	}
	s.result.Name = c.Name
	before := s.byName(c.Name)
	if c.Shape.Workspace && before != nil && !before.Ended() { // another gateway was faster, and an update would end it
		return nil
	}
	lacked := before.GetPull() != 0 && s.job(before.Id).lacksImage()
	if before.GetPull() != 0 {
		s.job(before.Id).dropPull()
	}
	if before == nil || before.Ended() {
		j := s.submitRun(c, before)
		j.takeName(before)
		j.await(c.Shape.After)
		return nil
	}
	j := s.job(before.Id)
	if c.Version.Pull != nil && !lacked {
		j.deferUpdate(c)
		return nil
	}
	alike := bytes.Equal(c.Shape.Digest, j.shape(j.Version).Digest) && !lacked &&
		(c.Version.Image == "" && c.Version.ProgramImages == nil || SameImages(c.Version, Spec(s, j.Id, j.Version)))
	// Counts of finished tasks cannot be taken apart: with fewer tasks than have begun, all run anew.
	if alike && (j.Kind != work.Job_BATCH || c.Shape.Count >= min(j.Top, j.Count)) {
		c.Shape.Effective = j.Effective
	}
	if j.resize(c.Shape.Count); j.Update != work.Job_HALTED {
		j.Reason = ""
	}
	j.addVersion("updated", c.Version, c.Shape)
	if j.Phase == work.Job_WAITING {
		j.await(c.Shape.After)
	}
	j.settle()
	return nil
}

// create makes a run of a name.
func (s *step) create(c *command.JobsSubmit, run uint32) *openJob {
	id := s.state.LastJob + 1
	s.state.LastJob += uint64(max(1, c.Shape.Ids))
	j := s.createAs(id, c, run)
	j.Ids = c.Shape.Ids
	return j
}

func (s *step) createAs(id uint64, c *command.JobsSubmit, run uint32) *openJob {
	j := s.openRun(id, c, run)
	j.begin(c)
	return j
}

func (s *step) openRun(id uint64, c *command.JobsSubmit, run uint32) *openJob {
	return s.open(&work.Job{
		Id: id, Name: c.Name, Run: run, LastRun: run, Kind: c.Shape.Kind, Owner: c.Owner, Stable: 1,
		SubmittedMs: s.Clock(), FiredMs: s.Clock(),
	})
}

// begin gives a new run its spec, and lists it.
func (j *openJob) begin(c *command.JobsSubmit) {
	s := j.s
	j.resize(c.Shape.Count)
	j.Stages = proto.CloneOf(c.Shape.Stages)
	j.addVersion("submitted", c.Version, c.Shape)
	s.Set(key(rowLive, j.Id), nil)
	s.Set(runKey(j.Name, j.Run), tuple.AppendUint(nil, j.Id))
	if j.Run > dc.MaxJobRuns {
		if old, ok := s.Get(runKey(j.Name, j.Run-dc.MaxJobRuns)); ok {
			s.discard(ByID(s, last(old)))
		}
	}
}

// takeName takes over from the job that had the name, if any. The last run of a cron job may still be ending.
func (j *openJob) takeName(from *work.Job) {
	j.s.Set(nameKey(rowName, j.Name), tuple.AppendUint(nil, j.Id))
	j.Child = from.GetChild()
	if from != nil && from.Reason == RestoreReason { // only now does it begin to expire
		j.s.Set(key(rowEnded, uint64(from.EndedMs), from.Id), nil)
	}
}

// resize sets the count of a job whose spec says it.
func (j *openJob) resize(count uint32) {
	if j.Kind == work.Job_BATCH || j.Kind == work.Job_SERVICE {
		j.Count = count
	}
}

// again is the submission of a version that is kept.
func (j *openJob) again(version uint32) *command.JobsSubmit {
	shape := proto.CloneOf(j.shape(version))
	shape.Effective = 0
	return &command.JobsSubmit{Name: j.Name, Owner: j.Owner, Shape: shape, Version: Spec(j.s, j.Id, version)}
}

// addVersion makes v the latest. Tasks are to run shape.Effective, or v itself if that is 0.
func (j *openJob) addVersion(what string, v *work.Version, shape *work.Shape) {
	s := j.s
	j.Version++
	v.Job, v.Number = j.Id, j.Version
	if shape.Effective == 0 {
		shape.Effective = j.Version
	} else {
		s.change.Versions = append(s.change.Versions, Spec(s, j.Id, shape.Effective))
	}
	j.putVersion(v, shape)
	s.change.Versions = append(s.change.Versions, v)
	j.tell(what, fmt.Sprintf("version %d", j.Version))
	if v.Pull != nil {
		j.beginPull(j.Owner, v)
	}
	if shape.Effective != j.Effective {
		j.beginUpdate(shape)
	}
	j.countFinished()
	if j.Version <= dc.MaxJobVersions {
		return
	}
	for _, k := range keysUnder(s, key(rowShape, j.Id)) {
		if old := uint32(last(k)); old+dc.MaxJobVersions <= j.Version && !j.Uses(old) {
			s.Delete(k)
			s.Delete(key(rowVersion, j.Id, uint64(old)))
			s.forgetReader(j.Id, old)
		}
	}
}

func (j *openJob) putVersion(v *work.Version, shape *work.Shape) {
	j.s.Set(key(rowVersion, j.Id, uint64(v.Number)), codec.Encode(v))
	j.s.Set(key(rowShape, j.Id, uint64(v.Number)), codec.Encode(shape))
}

func (j *openJob) beginUpdate(shape *work.Shape) {
	j.Effective, j.UpdatedMs, j.Reason = shape.Effective, j.s.Clock(), ""
	j.Succeeded, j.Failed, j.Stopped, j.OutOfMemory = 0, 0, 0, 0
	switch {
	case !j.Kind.Endless() || j.Top == 0:
		j.Stable, j.FiredMs = j.Effective, j.s.Clock()
	case shape.Canary:
		j.Update = work.Job_CANARY
	default:
		j.Update = work.Job_ROLLING
	}
}

// lastStable is the latest version whose tasks are the stable ones. It may have another count than the first.
func (j *openJob) lastStable() uint32 {
	for version := j.Version; j.shape(version) != nil; version-- {
		if j.shape(version).Effective == j.Stable {
			return version
		}
	}
	return j.Stable
}

// rollback submits an earlier version again. Tasks of a service that still run it are left alone.
func (j *openJob) rollback(version uint32, reason string) {
	c := j.again(version)
	if effective := j.shape(version).Effective; j.Kind.Endless() && j.shape(effective) != nil {
		c.Shape.Effective = effective
	}
	if c.Shape.Count != j.shape(j.Version).Count || c.Shape.Together && j.Count > dc.MaxPlanSteps { // else what scale has said holds
		j.resize(c.Shape.Count)
	}
	j.addVersion("rolled-back", c.Version, c.Shape)
	j.Stable, j.Reason = j.Effective, reason
	if j.Kind.Endless() {
		j.Update = work.Job_ROLLING
	}
	if j.Finished() > 0 && j.Kind == work.Job_SERVICE {
		j.settle()
	}
}

// fire starts a run of a cron job, unless the last one is still alive.
func (j *openJob) fire(dueMs int64) {
	j.FiredMs = dueMs
	if child := j.s.job(j.Child); child != nil && !child.Ended() {
		j.tell("skipped", fmt.Sprintf("run %d has not ended", child.Run))
		return
	}
	c := j.again(j.Version)
	c.Shape.Kind = work.Job_BATCH
	j.LastRun++
	j.Child = j.s.create(c, j.LastRun).Id
	j.tell("fired", fmt.Sprintf("run %d", j.LastRun))
}

// Digest is the digest of a job's latest version. A submission with the same one leaves the tasks alone.
func Digest(r storage.Reader, j *work.Job) []byte {
	return load[work.Shape](r, key(rowShape, j.Id, uint64(j.Version))).GetDigest()
}
