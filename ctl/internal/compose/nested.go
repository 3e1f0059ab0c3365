package compose

import (
	"os"
	"slices"
	"strings"

	"missingos/scheduler/jobspec"
)

// This file deals with mounts inside mounts. Adding one hides a directory of the outer mount, and removing one shows
// that directory again.

// part returns a directory of a mount as a mount. below is empty or begins with a slash.
func (m mount) part(below string) mount {
	m.Target, m.Source = m.Target+below, m.Source+below
	if m.Path != "" {
		m.Path += below
	}
	return m
}

// coveredIn lists the service's targets inside dir, without that prefix.
func (s *Service) coveredIn(dir string) (covered []string) {
	for _, target := range s.targets() {
		if target != dir && jobspec.Within(target, dir) {
			covered = append(covered, strings.TrimPrefix(target, dir))
		}
	}
	return covered
}

// mountAround returns the innermost mount that has a path. There is none for a path in a tmpfs.
func (s *Service) mountAround(name string) (mount, bool) {
	innermost := ""
	for _, target := range s.targets() {
		if jobspec.Within(name, target) {
			innermost = max(innermost, target)
		}
	}
	for _, m := range mountsOf([]*Service{s}) {
		if m.Target == innermost {
			return m, true
		}
	}
	return mount{}, false
}

// reviewHidden looks for new mounts inside an earlier one.
func (c *Changes) reviewHidden(r report, old mount, all []mount) {
	outer := slices.DeleteFunc(slices.Clone(all), func(m mount) bool {
		return m.Source != old.Source || m.Service != old.Service && slices.Contains(c.app.Defined, old.Service)
	})
	if i := slices.IndexFunc(outer, func(m mount) bool { return m.continues(old) }); i >= 0 && old.Service != "" {
		outer = outer[i : i+1]
	} else if len(outer) == 0 && old.Path != "" && !old.Unused { // only the inner mounts may be left
		outer = []mount{old}
	}
	for _, m := range outer {
		if !c.starts(m.Service) {
			continue
		}
		for _, below := range c.app.Service(m.Service).coveredIn(m.Target) {
			if !withinAny(below, old.Covered...) {
				c.reviewCover(r, m.part(below))
			}
		}
	}
}

// reviewCover deals with a part of a mount over which the service now mounts something else.
func (c *Changes) reviewCover(r report, hidden mount) {
	key, dir := "services."+hidden.Service+".volumes", c.store.dirOf(hidden.Source)
	inner, isVolume := c.app.Service(hidden.Service).mountAround(hidden.Target)
	info, err := os.Stat(dir)
	switch isFile := err == nil && !info.IsDir(); {
	case inner.Source == hidden.Source, isFile && info.Size() == 0: // the latter is an earlier mount point
	case !c.store.hasData(hidden):
		c.scan.inherit(hidden.Path, inner.Path)
	case isFile && inner.readOnly: // this is how a program's own configuration is overridden
		r.warn(key, "%s hides %s, which stays there", hidden.Target, dir)
	case isVolume:
		r.refuse(key, wouldLack, hidden.Target, dir, c.store.dirOf(inner.Source))
	default:
		r.refuse(key, "the tmpfs %s would hide what services have written to %s. To start without that, "+
			"give it any other name", hidden.Target, dir)
	}
}

// uncovered returns the part of an outer mount that a service now sees in the place of an earlier mount.
func (c *Changes) uncovered(old mount, added []mount) (mount, bool) {
	service := c.app.Service(old.Service)
	if service == nil || old.Unused {
		return mount{}, false
	}
	outer, found := service.mountAround(old.Target)
	otherVolume := old.isNamed() && slices.ContainsFunc(added, outer.hasTargetOf)
	if !found || outer.Target == old.Target || otherVolume {
		return mount{}, false
	}
	return outer.part(strings.TrimPrefix(old.Target, outer.Target)), true
}
