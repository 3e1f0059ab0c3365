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

// ImagePaths lists the paths below /dc that the image's file may have: the whole name first, then what [SplitImage]
// would try. It is nil without an image. For a reference it is the directory of all users' stores.
func (s *Spec) ImagePaths() (paths []string) {
	if s.Image == "" {
		return nil
	}
	if !path.IsAbs(s.Image) {
		return []string{"data/" + imagestore.Root}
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

// Reach is what a node needs of /dc to run a task: the mounts, and the image for reading. It is empty for a spec
// without mounts, which may reach everything.
func (s *Spec) Reach() map[string]bool {
	if len(s.Mounts) == 0 || s.Image == "" {
		return s.Mounts
	}
	reach := map[string]bool{}
	for _, path := range s.ImagePaths() {
		reach[path] = false
	}
	maps.Copy(reach, s.Mounts)
	return reach
}
