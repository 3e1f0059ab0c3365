package job

import (
	"bytes"
	"cmp"
	"fmt"
	"iter"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// This file pins the images of jobs (docs/design/images.md). A version whose image is missing has a Pull, and a job
// without a name of its own runs that. The pulls of several images run one after the other.

var digestLine = regexp.MustCompile(`^sha(256|384|512):[0-9a-f]+\n$`)

// lacksImage tells whether the latest version waits for its image. Such a job has never had a task.
func (j *openJob) lacksImage() bool {
	return j.Pull != 0 && Spec(j.s, j.Id, j.Version).Pull != nil
}

// beginPull starts the job that pulls the image of v, with the rights of v.
func (j *openJob) beginPull(owner *work.Owner, v *work.Version) {
	s := j.s
	s.state.LastJob++
	p := s.open(&work.Job{
		Id: s.state.LastJob, Name: j.Name, Owner: owner, Count: 1, Stable: 1, SubmittedMs: s.Clock(), PullFor: j.Id,
	})
	p.addVersion("submitted", &work.Version{Spec: v.Pull.Spec, Delegation: v.Delegation}, proto.CloneOf(v.Pull.Shape))
	s.Set(key(rowLive, p.Id), nil)
	j.Pull, j.Pulling = p.Id, v.Pull.Image
	j.tell("pulling", j.Pulling)
}

// deferUpdate keeps a submission until its image is there. Meanwhile the job goes on as it is.
func (j *openJob) deferUpdate(c *command.JobsSubmit) {
	if j.Update != work.Job_HALTED {
		j.Reason = ""
	}
	j.s.Set(key(rowDeferred, j.Id), codec.Encode(c))
	owner := j.Owner
	if c.ChownJob != 0 {
		owner = c.Owner
	}
	j.beginPull(owner, c.Version)
}

// Newest returns the update of a job that waits for its image, or else its latest version. It is nil without the job.
func Newest(r storage.Reader, id uint64) *work.Version {
	if update := load[command.JobsSubmit](r, key(rowDeferred, id)); update != nil {
		return update.Version
	}
	return Spec(r, id, load[work.Job](r, key(rowJob, id)).GetVersion())
}

// dropPull forgets the pull and the update that waits for it.
func (j *openJob) dropPull() {
	if j.Pull == 0 {
		return
	}
	p := j.s.job(j.Pull)
	j.Pull, j.Pulling = 0, ""
	j.s.Delete(key(rowDeferred, j.Id))
	p.stop(true, "")
}

// endPull passes the result of a pull that has ended to the job that waits for it.
func (p *openJob) endPull() {
	s := p.s
	s.discard(p.Job)
	j := s.job(p.PullFor)
	if j == nil || j.Pull != p.Id {
		return
	}
	name, update := j.Pulling, load[command.JobsSubmit](s, key(rowDeferred, j.Id))
	j.dropPull()
	image, failure := p.pulled(name)
	if failure != "" {
		j.failPull(update != nil, fmt.Sprintf("the pull of %s has failed: %s", name, failure))
		return
	}
	j.tell("pulled", image)
	if update != nil {
		pinPulled(update.Version, image)
		if err := s.submit(update); err != nil { // which defers it again if it lacks another image
			j.failPull(true, err.Error())
		}
		return
	}
	v := Spec(s, j.Id, j.Version)
	pinPulled(v, image)
	j.UpdatedMs = s.Clock()
	s.Set(key(rowVersion, j.Id, uint64(j.Version)), codec.Encode(v))
	s.change.Versions = append(s.change.Versions, v)
	if v.Pull != nil {
		j.beginPull(j.Owner, v)
	}
}

// pinPulled gives the result of a version's first pull to all that wait for it, and makes the next pull the first.
func pinPulled(v *work.Version, image string) {
	if !v.Pull.GetOnlyPrograms() {
		v.Image = image
	}
	for _, i := range v.Pull.GetPrograms() {
		v.ProgramImages[i] = image
	}
	v.Pull = v.Pull.GetNext()
}

// SameImages tells whether two versions have pinned the same references, also for their programs.
func SameImages(a, b *work.Version) bool {
	return a.Image == b.Image && slices.Equal(a.ProgramImages, b.ProgramImages)
}

// pulled returns the pinned reference, from what the task has printed, or why there is none.
func (p *openJob) pulled(name string) (image, failure string) {
	t := p.task(0)
	digest := t.GetSealed().GetStdout().GetData()
	if p.Phase == work.Job_SUCCEEDED && digestLine.Match(digest) {
		name, _, _ = strings.Cut(name, "@")
		return name + "@" + string(bytes.TrimSpace(digest)), ""
	}
	said := strings.Join(strings.Fields(string(t.GetSealed().GetStderr().GetData())), " ")
	return "", cmp.Or(strings.ToValidUTF8(said, "?"), p.Reason, t.GetReason(), "its output was lost")
}

func (j *openJob) failPull(update bool, reason string) {
	if update {
		j.Reason = "the update was dropped: " + reason
		j.tell("halted", j.Reason)
		return
	}
	j.Failed = max(1, j.Count)
	j.stop(false, reason)
}

// pinImage keeps an image for the steps of a job of sbatch.
func (j *openJob) pinImage(image string) error {
	switch {
	case j.shape(j.Version).Sbatch == nil:
		return j.refuse("only a job of sbatch, srun or salloc has steps in images")
	case slices.Contains(j.StepImages, image):
	case len(j.StepImages) >= dc.MaxJobImages:
		return dc.Errorf(dc.NoSpace, opControl, j.Name, "its steps have pinned %d images (MaxJobImages)", dc.MaxJobImages)
	default:
		j.StepImages = append(j.StepImages, image)
	}
	return nil
}

// Owned gives the jobs from an id on, also ended ones, and whether each belongs to a user.
func Owned(r storage.Reader, uid uint32, from uint64) iter.Seq2[*work.Job, bool] {
	return func(yield func(*work.Job, bool) bool) {
		span := under(key(rowJob))
		span.Start = key(rowJob, from)
		for _, v := range r.Scan(span) {
			if j := decode[work.Job](v); !yield(j, j.Owner.GetUid() == uid) {
				return
			}
		}
	}
}

// Images returns the references that the kept versions of a job and its waiting update have pinned, and the one that it
// is pulling, each once. A job that has been removed has none, although its rows stay for a moment.
func Images(r storage.Reader, j *work.Job) (images []string) {
	if _, removed := r.Get(key(rowEnded, 0, j.Id)); removed {
		return nil
	}
	add := func(image string) {
		if image != "" && !slices.Contains(images, image) {
			images = append(images, image)
		}
	}
	addPinned := func(v *work.Version) {
		add(v.GetImage())
		for _, image := range v.GetProgramImages() {
			add(image)
		}
	}
	for _, number := range Versions(r, j.Id) {
		addPinned(Spec(r, j.Id, number))
	}
	if j.Pull != 0 {
		addPinned(Newest(r, j.Id))
	}
	add(j.Pulling)
	return images
}
