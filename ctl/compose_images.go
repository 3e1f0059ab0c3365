package ctl

import (
	"os"

	"missingos/scheduler/jobspec"
)

// usedImages lists the images from which the project's jobs may start a task, also after a rollback.
func (p *composeProject) usedImages() (images []string, _ error) {
	jobs, err := p.jobsOf(nil)
	if err != nil {
		return nil, err
	}
	for _, j := range jobs {
		versions, err := os.ReadDir(j.dir + "/versions")
		if err != nil {
			return nil, err
		}
		parts := j.parsed.Parts()
		for _, v := range versions {
			text, err := os.ReadFile(j.dir + "/versions/" + v.Name())
			if err != nil {
				return nil, err
			}
			if spec, err := jobspec.Parse(text); err == nil {
				parts = append(parts, spec.Parts()...)
			}
		}
		for _, part := range parts {
			images = append(images, part.Image)
		}
	}
	return images, nil
}

// pruneImages needs the project's lock, and only warns if it fails.
func (c composeCall) pruneImages(p *composeProject) {
	if err := p.store.PruneImages(p.usedImages); err != nil {
		c.warn("unused clones of images were not removed: " + err.Error())
	}
}

// renewImage is for `start` and `restart`, which give new tasks what is now at the path of their image.
func (c composeCall) renewImage(p *composeProject, s *composeStep) error {
	j, err := p.job(s.Name)
	if err != nil || j == nil || !j.ours || s.Replicas == 0 {
		return err
	}
	if hasRunOnce := s.Awaited && j.Phase == "succeeded"; !s.mustRestart && (!j.ended() || hasRunOnce) {
		return nil
	}
	changed, warnings := p.store.RenewImage(j.parsed)
	if c.warn(warnings...); !changed {
		return nil
	}
	if j.Type != "system" {
		j.parsed.Count = s.Replicas
	}
	s.spec, s.keepsSpec = j.parsed.YAML(), false
	return p.store.Save()
}
