package jobspec

import (
	"maps"
	"path"
	"strings"

	"missingos/srv/dc/imagestore"
)

// SplitImage splits PATH:TAG or PATH@DIGEST where PATH exists. A name that exists as a whole has no reference.
func SplitImage(name string, exists func(string) bool) (file, reference string) {
	const maxTries = 8
	if !strings.ContainsAny(name, ":@") || exists(name) {
		return name, ""
	}
	for i, tries := 0, 0; i < len(name)-1 && tries < maxTries; i++ {
		if name[i] != ':' && name[i] != '@' {
			continue
		}
		if tries++; exists(name[:i]) {
			return name[:i], name[i+1:]
		}
	}
	return name, ""
}

// Parts returns s and then the own keys of each of its programs. Each may have an image.
func (s *Spec) Parts() []*Spec {
	parts := []*Spec{s}
	for _, p := range s.Programs {
		parts = append(parts, p.Own)
	}
	return parts
}

// ImagePaths lists the paths below /dc that the image's file may have: the whole name first, then what [SplitImage]
// would try. It is nil unless the image is a path.
func (s *Spec) ImagePaths() (paths []string) {
	if !path.IsAbs(s.Image) {
		return nil
	}
	name := strings.TrimPrefix(path.Clean(s.Image), "/dc/")
	paths = append(paths, name)
	SplitImage(name, func(file string) bool {
		if file != name {
			paths = append(paths, path.Clean(file))
		}
		return false
	})
	return paths
}

// ImagePathsFor is [Spec.ImagePaths] for a job of that owner. For a reference it gives the owner's store.
func (s *Spec) ImagePathsFor(uid uint32) []string {
	if _, pulled := s.ImageRef(); pulled {
		return []string{"data/" + imagestore.Dir(uid)}
	}
	return s.ImagePaths()
}

// ReachFor is what a node needs of /dc to run a task of that owner: the mounts, and for reading the images of the task
// and its programs. It is empty for a spec without mounts, which may reach everything.
func (s *Spec) ReachFor(uid uint32) map[string]bool {
	return s.reach(func(part *Spec) []string { return part.ImagePathsFor(uid) })
}

// Reach is [Spec.ReachFor] without any store of images.
func (s *Spec) Reach() map[string]bool { return s.reach((*Spec).ImagePaths) }

func (s *Spec) reach(imagePaths func(part *Spec) []string) map[string]bool {
	if len(s.Mounts) == 0 || s.Image == "" && !s.programsHaveImages() {
		return s.Mounts
	}
	reach := map[string]bool{}
	for _, part := range s.Parts() {
		for _, path := range imagePaths(part) {
			reach[path] = false
		}
	}
	maps.Copy(reach, s.Mounts)
	return reach
}
