package compose

import (
	"os"
	"path"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
)

// Deletable returns the sources that `down -v` deletes, and those of the project that it keeps. As in Docker, it
// deletes only the volumes of the file's enabled services, and with orphans the anonymous ones of services that have
// left it. Without a file it deletes all.
func (s *Store) Deletable(project *types.Project, orphans bool) (deleted, kept []string) {
	if project == nil {
		return append(slices.Clone(s.Volumes), s.AnonymousVolumes()), nil
	}
	var used, anonymous []string
	for _, v := range project.WithoutUnnecessaryResources().Volumes {
		used = append(used, volumeDir(s.uid, v.Name))
	}
	services, _ := os.ReadDir(s.Local(s.AnonymousVolumes()))
	for _, entry := range services {
		_, enabled := project.Services[entry.Name()]
		_, disabled := project.DisabledServices[entry.Name()]
		oneOff := strings.HasPrefix(entry.Name(), "@")
		if source := path.Join(s.AnonymousVolumes(), entry.Name()); enabled || oneOff || orphans && !disabled {
			anonymous = append(anonymous, source)
		} else {
			kept = append(kept, source)
		}
	}
	if len(kept) == 0 && len(anonymous) > 0 {
		anonymous = []string{s.AnonymousVolumes()}
	}
	for _, source := range s.Volumes {
		if slices.Contains(used, source) {
			deleted = append(deleted, source)
		} else if exists(s.Local(source)) {
			kept = append(kept, source)
		}
	}
	return append(deleted, anonymous...), kept
}
