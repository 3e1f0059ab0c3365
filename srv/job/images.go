package job

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"

	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// This file is the leader's part in pulling images (docs/design/images.md).

const maxMirrorBytes = 1024

// imageKey names the key image of an item of [jobspec.Spec.Parts] in a message.
func imageKey(spec *jobspec.Spec, part int) string {
	if part == 0 {
		return "image"
	}
	return spec.Programs[part-1].String() + ": image"
}

// imageError says which image of a spec an error is about.
func imageError(spec *jobspec.Spec, part int, err error) error {
	return dc.Errorf(dc.KindOf(err), "", "", "%s %s: %w", imageKey(spec, part), spec.Parts()[part].Image, err)
}

// findImages checks the images of a spec that are paths.
func (s *Service) findImages(ctx context.Context, spec *jobspec.Spec, shut error) error {
	for i, part := range spec.Parts() {
		if _, pulled := part.ImageRef(); pulled || part.Image == "" {
			continue
		}
		if err := s.findImage(ctx, part.Image, shut); err != nil {
			return imageError(spec, i, err)
		}
	}
	return nil
}

// findImage checks that the file of an image is there. shut is the answer of the gate: release 0.11 knows no tags.
func (s *Service) findImage(ctx context.Context, name string, shut error) error {
	find := func(name string) error {
		_, err := s.cfg.Holders(ctx, name)
		return err
	}
	exists := func(name string) bool { return dc.KindOf(find(name)) != dc.NotFound }
	file, reference := jobspec.SplitImage(strings.TrimPrefix(name, jobspec.DataPath), exists)
	if reference != "" && shut != nil {
		return shut
	}
	return find(file)
}

// pinImages gives a submission the digest that each of its references has in the owner's store, or else a job that
// pulls it. A reference that is named twice is looked up or pulled once, so it has one digest.
func (s *Service) pinImages(ctx context.Context, sub *submission, by submitter) error {
	v := sub.Version
	readIndex := sync.OnceValues(func() (*oci.Index, error) { return s.readIndex(ctx, sub.Owner) })
	pulls, last := map[imagestore.Ref]*work.Pull{}, &v.Pull
	for i, part := range sub.spec.Parts() {
		ref, pulled := part.ImageRef()
		if !pulled {
			continue
		}
		if user, _, _ := strings.Cut(sub.spec.User, ":"); v.ByRoot && user != "" && !namesCaller(by.Principal, user) {
			return imageError(sub.spec, i, dc.Errorf(dc.Denied, "", "", "the task acts as %s, who cannot read your "+
				"images; name a path in /dc/data, give the task an image, or leave out user", user))
		}
		index, err := readIndex()
		if err != nil {
			return imageError(sub.spec, i, err)
		}
		image := &v.Image
		if i > 0 {
			if v.ProgramImages == nil {
				v.ProgramImages = make([]string, len(sub.spec.Programs))
			}
			image = &v.ProgramImages[i-1]
		}
		if pinned, found := ref.Pin(index); found {
			*image = pinned.String()
			continue
		}
		pull := pulls[ref]
		if pull == nil {
			if pull, err = s.newPull(ctx, sub, by, ref); err != nil {
				return imageError(sub.spec, i, err)
			}
			pull.OnlyPrograms = i > 0
			pulls[ref], *last = pull, pull
			last = &pull.Next
		}
		if i > 0 {
			pull.Programs = append(pull.Programs, uint32(i-1))
		}
	}
	return nil
}

// readIndex returns the list of a user's images. It makes the store if there is none.
func (s *Service) readIndex(ctx context.Context, o *work.Owner) (*oci.Index, error) {
	if err := s.makeStore(ctx, o); err != nil {
		return nil, err
	}
	text, err := s.readFile(ctx, imagestore.Dir(o.Uid)+"/"+oci.ImageIndexFile, dc.MaxImageIndexBytes)
	var index oci.Index
	if err == nil && text != nil {
		err = json.Unmarshal(text, &index)
	}
	if err != nil {
		return nil, fmt.Errorf("read the list of your images: %w", err)
	}
	return &index, nil
}

// newPull describes the job that pulls an image of a submission, if the submitter may do that.
func (s *Service) newPull(ctx context.Context, sub *submission, by submitter, ref imagestore.Ref) (*work.Pull, error) {
	if err := s.cfg.Auth.AuthorizeBelow(by.Principal, dc.VerbWrite, "data/"+imagestore.Dir(sub.Owner.Uid)); err != nil {
		return nil, fmt.Errorf("it has not been pulled: %w", err)
	}
	if name := sub.spec.PullSecret; name != "" {
		if err := s.cfg.checkNamedSecrets(ctx, by, []string{name}); err != nil {
			return nil, err
		}
	}
	mirror, err := s.readFile(dc.WithPrincipal(ctx, dc.System(0)), imagestore.MirrorFile, maxMirrorBytes)
	if err != nil {
		return nil, err
	}
	wanting := *sub.spec
	wanting.Image = ref.String()
	spec := wanting.Puller(sub.Owner.Uid, sub.term.architectures(), strings.TrimSpace(string(mirror)))
	return &work.Pull{Image: ref.String(), Spec: spec.YAML(), Shape: spec.Shape()}, nil
}

// makeStore acts as the daemon, since only root can write to the directory of the stores.
func (s *Service) makeStore(ctx context.Context, o *work.Owner) error {
	if s.cfg.Files.OwnDir == nil {
		return dc.Errorf(dc.Unsupported, "", "", "the leader has no /dc/data")
	}
	ctx = dc.WithPrincipal(ctx, dc.System(0))
	if err := s.cfg.Files.OwnDir(ctx, imagestore.Root, 0, 0, 0o755); err != nil {
		return err
	}
	return s.cfg.Files.OwnDir(ctx, imagestore.Dir(o.Uid), o.Uid, o.Gid, 0o700)
}

// readFile returns nil for a file that does not exist.
func (s *Service) readFile(ctx context.Context, name string, limitBytes int64) ([]byte, error) {
	f, err := s.cfg.Files.FS(ctx).Open(name)
	if errors.Is(err, dc.NotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, limitBytes))
}

// architectures lists those of the nodes that can run images, or that could until they were lost.
func (t *term) architectures() []string {
	t.lock()
	defer t.mu.Unlock()
	found := map[string]bool{}
	for _, n := range t.broker.Cell.Nodes() {
		if arch := n.Labels["arch"]; n.Labels[jobspec.ImagesLabel] == "true" && jobspec.CheckName(arch) == nil {
			m, listed := t.cfg.Member(dc.NodeID(n.Id))
			found[arch] = found[arch] || listed && !m.Removed
		}
	}
	maps.DeleteFunc(found, func(_ string, used bool) bool { return !used })
	return slices.Sorted(maps.Keys(found))
}

// beginSubmit notes that a user's submission may have found an image that no job has pinned yet.
func (s *Service) beginSubmit(uid uint32) (end func()) {
	done := make(chan struct{})
	s.submitting.Store(done, uid)
	return func() {
		s.submitting.Delete(done)
		close(done)
	}
}

// awaitSubmits returns when the submissions of a user that are under way have been committed or refused.
func (s *Service) awaitSubmits(ctx context.Context, uid uint32) error {
	for done, owner := range s.submitting.Range {
		if owner == uid {
			select {
			case <-done.(chan struct{}):
			case <-ctx.Done():
				return dc.Wrap(ctx.Err(), "job.images", "")
			}
		}
	}
	return nil
}

// Images describes the caller's store, and may create it or list a page of the images that the caller's jobs use.
func (s *Service) Images(ctx context.Context, r *dcpb.JobsImagesRequest) (*dcpb.JobsImages, error) {
	const op = "job.images"
	t, p, err := s.admit(op, r.Header)
	if err == nil {
		err = cmp.Or(s.cfg.Formats.Check(dc.Format013), s.cfg.Auth.Authorize(p, dc.VerbRead, tree+"/.dc/images"))
	}
	if err != nil {
		return nil, err
	}
	reply := &dcpb.JobsImages{Store: jobspec.DataPath + imagestore.Dir(p.UID)}
	if r.Create {
		return reply, dc.Wrap(s.makeStore(ctx, &work.Owner{Uid: p.UID, Gid: p.GID}), op, "")
	}
	if r.From == 0 {
		reply.Architectures = t.architectures()
		return reply, nil
	}
	if err := s.awaitSubmits(ctx, p.UID); err != nil {
		return nil, err
	}
	return reply, t.replica.View(ctx, func(rd storage.Reader) error {
		seen := 0
		for j, own := range job.Owned(rd, p.UID, r.From) {
			if seen++; seen > dc.MaxScanPage || len(reply.Uses) >= dc.MaxScanPage {
				reply.Next = j.Id
				break
			}
			if !own {
				continue
			}
			name := "-" // its images must be kept all the same
			if s.cfg.mayRead(p, j) {
				name = j.Name
			}
			for _, image := range append(job.Images(rd, j), stepImages(rd, j)...) {
				reply.Uses = append(reply.Uses, &dcpb.JobsImages_Use{Job: name, Image: image})
			}
		}
		return nil
	})
}

// stepImages returns the images that a job of sbatch was submitted with, and those that its steps have pinned. It has
// none once it has ended, unless it is to be resumed after a restore.
func stepImages(rd storage.Reader, j *work.Job) (images []string) {
	if j.Ended() && !job.Resumable(rd, j) {
		return nil
	}
	if v := job.Spec(rd, j.Id, j.Version); bytes.Contains(v.GetSpec(), []byte(jobspec.ImagesVariable)) {
		if spec, err := jobspec.ParseKept(v.Spec, v.Sbatch); err == nil && spec.FromSbatch() {
			for _, ref := range jobspec.StepImages(spec.Env[jobspec.ImagesVariable]) {
				images = append(images, ref.String())
			}
		}
	}
	return append(images, j.StepImages...)
}

// checkPin refuses a line pin that the state machine cannot store.
func (c *Config) checkPin(control *work.Control) error {
	if control.GetVerb() != work.Control_PIN_IMAGE {
		return nil
	}
	ref, err := imagestore.Parse(control.Image)
	if err != nil || ref.Digest == "" || control.Task != nil {
		return dc.Errorf(dc.Invalid, "job.control", "", "want: pin NAME[:TAG]@DIGEST, a reference with its digest")
	}
	control.Image = ref.String()
	return c.Formats.Check(dc.Format016)
}
