package jobspec

import (
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
	"missingos/srv/dc/work"
)

// PullProgram is where the task that pulls an image finds dcctl.
const PullProgram = "/run/dc/dcctl"

// pullLimitMiB is the memory that such a task may use.
const pullLimitMiB = 512

// checkImage takes an absolute path for a file, and anything else for a reference.
func checkImage(v string) error {
	if strings.HasPrefix(v, "/") || strings.HasPrefix(v, ".") {
		return checkDataPath(v)
	}
	_, err := imagestore.Parse(v)
	return err
}

// ImageRef returns the image if it is a reference, and false if it is a path or there is none.
func (s *Spec) ImageRef() (imagestore.Ref, bool) {
	if s.Image == "" || strings.HasPrefix(s.Image, "/") {
		return imagestore.Ref{}, false
	}
	ref, err := imagestore.Parse(s.Image)
	return ref, err == nil
}

func (p *parser) checkPullSecret() error {
	hasRef := func(part *Spec) bool { _, ok := part.ImageRef(); return ok }
	if p.spec.PullSecret != "" && !slices.ContainsFunc(p.spec.Parts(), hasRef) {
		return refuse(p.seen["pull-secret"], "pull-secret needs an image from a registry")
	}
	return nil
}

// Puller returns the spec of the job that pulls the image of s into a user's store. That job can change the store, so
// it runs on a worker only if s could change it from there too.
func (s *Spec) Puller(uid uint32, architectures []string, mirror string) *Spec {
	ref, _ := s.ImageRef()
	store, p := imagestore.Dir(uid), defaults()
	p.Command = []string{
		PullProgram, "image", "pull", "--task", DataPath + store, "--arch", strings.Join(architectures, ","),
		"--mirror", mirror, ref.String(),
	}
	if s.PullSecret != "" {
		p.Secrets = []string{s.PullSecret}
		p.Command = append(p.Command, "--credentials", "/run/secrets/"+s.PullSecret)
	}
	p.Verbatim, p.Priority, p.Mounts["data/"+store] = true, s.Priority, true
	p.Time, p.Limit[work.Memory] = dc.MaxPullTime+s.Grace, pullLimitMiB
	member := []Constraint{{"role", "!=", "worker"}}
	avoidsWorkers := func(c Constraint) bool { return c.Label == "role" && !c.Matches("worker") }
	namesUser := slices.ContainsFunc(s.Parts(), func(part *Spec) bool { return part.User != "" })
	if len(s.Mounts) > 0 || namesUser || slices.ContainsFunc(s.Constraints, avoidsWorkers) {
		p.Constraints = member
	} else {
		p.Constraints, p.Prefer = slices.Clone(s.Constraints), member
	}
	return p
}
