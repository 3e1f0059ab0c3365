package compose

import (
	"maps"
	"net/url"
	"path"
	"slices"
	"strings"

	"missingos/scheduler/jobspec"
)

// perTask ends the source of an anonymous volume.
const perTask = "-$DC_INDEX"

// addAnonymous gives each task a volume of its own.
func (s *Service) addAnonymous(r report, target string, v volume) {
	if s.surges() {
		r.warn("deploy.update_config.order", "start-first has no effect: a second task could not have the files of "+
			"the anonymous volume %s; mount a named volume or a tmpfs there", target)
		s.task().spec.Update.Surge = 0
		removeEntry(entry(&s.task().extension, "update"), "surge")
	}
	v.Source = path.Join(s.dir, anonymousDir, s.Name, url.QueryEscape(strings.TrimPrefix(target, "/"))+perTask)
	v.Exclusive = !v.ReadOnly
	s.spec.Volumes[target] = v
}

// UseImage sets the image's pinned reference, and adds a volume for each path that the image declares as one and the
// service does not mount.
func (s *Service) UseImage(reference string, volumes map[string]struct{}) (warnings []string) {
	s.spec.Image = reference
	r := report{object: "services." + s.Name, warnings: &warnings}
	for _, declared := range slices.Sorted(maps.Keys(volumes)) {
		switch target := path.Clean("/" + declared); {
		case withinAny(target, s.targets()...), withinAny(target, "/dev", "/proc", "/sys"):
		case withinAny(target, "/run", "/tmp"): // what is there is not meant to last
			if s.spec.ReadOnly {
				s.addTmpfs(target, "exec,mode=1777")
			}
		case !s.spec.Docker && s.mountInside(target) != "":
			r.warn("", "the image's volume %s is lost whenever a task ends, because %s is mounted in it, %s",
				target, s.mountInside(target), untilFinalized)
		default:
			s.addAnonymous(r, target, volume{})
		}
	}
	for _, target := range slices.Sorted(maps.Keys(s.anonymous)) {
		if _, mounted := s.spec.Volumes[target]; !mounted {
			r.warn("volumes", leftBehind, s.anonymous[target])
		}
	}
	return warnings
}

func withinAny(name string, dirs ...string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return jobspec.Within(name, dir) })
}

// targets lists where the service has a volume or a tmpfs.
func (s *Service) targets() []string {
	return slices.Concat(s.spec.Tmpfs, slices.Sorted(maps.Keys(s.spec.Volumes)))
}

// mountInside returns a target below dir, or "".
func (s *Service) mountInside(dir string) string {
	if covered := s.coveredIn(dir); len(covered) > 0 {
		return dir + covered[0]
	}
	return ""
}
