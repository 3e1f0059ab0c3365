package compose

import (
	"maps"
	"path"
	"slices"
	"strings"

	"missingos/scheduler/jobspec"
)

// This file keeps a service from starting on other data than it had (docs/design/compose.md#data-that-is-left-behind).

// A mount is where a service has kept data.
type mount struct {
	Service  string `json:"service"` // this and Target are empty if they are not known; see mountsOf013
	Target   string `json:"target"`
	Source   string `json:"source"` // as specs name it
	place           // of a copy
	Unused   bool   `json:"unused,omitempty"`   // no service has it, and `up` has said so
	Replaced bool   `json:"replaced,omitempty"` // it serves only to find the copy again

	Covered []string `json:"covered,omitempty"` // where it had other mounts inside; see coveredIn

	readOnly bool
}

func (m mount) isAnonymous() bool { return strings.HasSuffix(m.Source, perTask) }

// isNamed is true for a named volume, and for a path in /dc/data.
func (m mount) isNamed() bool { return m.Path == "" && !m.isAnonymous() }

// continues tells whether m is an earlier mount as it was.
func (m mount) continues(earlier mount) bool {
	return m.Source == earlier.Source && !earlier.Replaced &&
		(earlier.Service == "" || m.Service == earlier.Service && m.Target == earlier.Target)
}

func mountsOf(services []*Service) (all []mount) {
	for _, s := range services {
		for _, target := range slices.Sorted(maps.Keys(s.spec.Volumes)) {
			v := s.spec.Volumes[target]
			m := mount{Service: s.Name, Target: target, Source: v.Source, readOnly: v.ReadOnly}
			m.Covered = s.coveredIn(target)
			if i := slices.IndexFunc(s.uploads, func(u upload) bool { return u.target == target }); i >= 0 {
				m.place = s.uploads[i].place
			}
			all = append(all, m)
		}
	}
	return all
}

// dirOf returns a source's path on this machine; of an anonymous volume, that of the first task.
func (s *Store) dirOf(source string) string {
	return s.Local(strings.Replace(source, perTask, "-0", 1))
}

// hasData tells whether a mount has files that services have written.
func (s *Store) hasData(m mount) bool {
	if m.Path != "" {
		return s.hasWrites(m.Path)
	}
	return hasEntries(s.dirOf(m.Source))
}

// reviewMounts compares the app's mounts with the earlier ones, and returns what to remember from now on.
func (c *Changes) reviewMounts(refusals, warnings *[]string) []mount {
	all, starting := mountsOf(c.app.Services), mountsOf(c.services)
	added := slices.DeleteFunc(slices.Clone(all), func(m mount) bool {
		return slices.ContainsFunc(c.store.Mounts, m.continues)
	})
	next := []mount{}
	for _, m := range starting {
		if c.starts(m.Service) && (!m.readOnly || withinAny(m.Path, c.store.Written...)) {
			next = append(next, m)
		}
	}
	r := report{"", refusals, warnings}
	for _, old := range c.store.Mounts {
		if !old.Replaced {
			c.reviewHidden(r, old, all)
		}
		switch {
		case old.Replaced, slices.Contains(c.app.Defined, old.Service) && !c.starts(old.Service):
		case c.isStillUsed(old, all, added):
			c.reviewShared(r, old, all, added)
			old.Replaced = old.Service != "" || slices.ContainsFunc(next, old.hasSourceOf)
		default:
			c.reviewLeft(r, &old, added)
		}
		findsCopy := old.Path != "" && !slices.ContainsFunc(next, old.hasSourceOf)
		if !old.Replaced && !old.Unused || (findsCopy || !old.Replaced) && exists(c.store.dirOf(old.Source)) {
			next = append(next, old)
		}
	}
	return next
}

// isStillUsed tells whether a service writes to an earlier mount, or its own service reads it.
func (c *Changes) isStillUsed(old mount, all, added []mount) bool {
	if old.Service != "" {
		return slices.ContainsFunc(all, func(m mount) bool {
			return m.Source == old.Source && (!m.readOnly || m.Service == old.Service)
		})
	}
	// Its name may now be that of another directory.
	moved := !c.scan.repeats(old.Path, old.Path) &&
		slices.ContainsFunc(added, func(m mount) bool { return c.scan.repeats(old.Path, m.Path) })
	return slices.ContainsFunc(all, old.hasSourceOf) && !moved
}

func (m mount) hasSourceOf(other mount) bool { return m.Source == other.Source }

func (m mount) hasTargetOf(other mount) bool {
	return m.Service == other.Service && m.Target == other.Target
}

func (c *Changes) starts(service string) bool {
	return slices.ContainsFunc(c.services, func(s *Service) bool { return s.Name == service && s.Replicas > 0 })
}

// reviewShared deals with a service that gets other files in the place of those that remain mounted elsewhere. The user
// cannot answer by moving the directory, which the other mounts need.
func (c *Changes) reviewShared(r report, old mount, all, added []mount) {
	unchanged := func(m mount) bool { return m.continues(old) }
	retargeted := func(m mount) bool { return m.Service == old.Service && m.Source == old.Source }
	if slices.ContainsFunc(all, unchanged) || slices.ContainsFunc(added, retargeted) || c.app.TrustFiles {
		return
	}
	own := slices.DeleteFunc(slices.Clone(added), func(m mount) bool {
		return !jobspec.Within(old.Target, m.Target) ||
			m.Service != old.Service && slices.Contains(c.app.Defined, old.Service)
	})
	if m, found := c.successor(old, own); found && !c.reaches(m, old) && c.store.hasData(old) {
		r.refuse("services."+m.Service+".volumes", "%s would lack what services have written to %s, which is still "+
			"mounted elsewhere. To keep that, change all its mounts alike. To start without it, add --trust-files",
			m.Target, c.store.dirOf(old.Source))
	}
}

// reviewLeft deals with an earlier mount that the file no longer has.
func (c *Changes) reviewLeft(r report, old *mount, added []mount) {
	s := c.store
	switch m, found := c.successor(*old, added); {
	case found && !c.starts(m.Service):
	case found && !c.reaches(m, *old) && s.hasData(*old):
		r.refuse("services."+m.Service+".volumes", wouldLack, m.Target, s.dirOf(old.Source), s.dirOf(m.Source))
	case found:
		old.Replaced = true
		c.scan.inherit(old.Path, m.Path)
	case old.Unused:
	case old.isAnonymous() && c.starts(old.Service): // UseImage knows whether the image still declares it
		old.Unused = true
	default:
		old.Unused = true
		covered := func(m mount) bool { return jobspec.Within(old.Source, m.Source) }
		if !slices.ContainsFunc(mountsOf(c.app.Services), covered) && s.hasData(*old) {
			r.warn("volumes", leftBehind, s.dirOf(old.Source))
		}
	}
}

const (
	leftBehind = "none of these services mounts %s any longer; its files stay there"
	wouldLack  = "%s would lack what services have written to %s. To keep that, run `dcctl compose down` and " +
		"make it %s. To start without it, give it any other name"
)

// successor finds the new mount in which the user would expect the files of an earlier one. If they would be in a
// directory of it, that directory is returned.
func (c *Changes) successor(old mount, added []mount) (mount, bool) {
	for _, m := range added {
		if below, found := c.findInside(m, old); found {
			return m.part(below), true
		}
	}
	renamed := !old.Unused && !slices.Contains(c.app.Defined, old.Service)
	for _, m := range added {
		follows := m.Target == old.Target && (m.Service == old.Service || renamed)
		switch {
		case old.isNamed() && withinAny(m.Path, c.store.Written...):
			// The file has gone back to a copy, whose data the user may have moved to the volume.
			follows = follows && (!old.Unused || !exists(c.store.Local(m.Source)))
		case old.isNamed():
			// Another name is another volume, as in Docker. But there an anonymous volume inherits the earlier mount.
			follows = follows && m.isAnonymous() && jobspec.Within(old.Source, userDir(c.store.uid))
		case old.Service == "":
			isNew := !m.isAnonymous() && !exists(c.store.Local(m.Source))
			related := path.Base(m.Source) == path.Base(old.Source) || jobspec.Within(m.Source, old.Source)
			follows = !m.readOnly && (related || !old.Unused && isNew)
		}
		if follows {
			return m, true
		}
	}
	return c.uncovered(old, added)
}

// findInside tells where on this machine a writable bind mount has the files of an earlier one.
func (c *Changes) findInside(m, old mount) (below string, found bool) {
	if m.Origin == "" || old.Origin == "" || m.readOnly {
		return "", false
	}
	for dir := old.Path; dir != "."; dir = path.Dir(dir) {
		if below = strings.TrimPrefix(old.Path, dir); c.scan.repeats(old.Path, m.Path+below) {
			return below, true
		}
	}
	return strings.TrimPrefix(old.Origin, m.Origin), jobspec.Within(old.Origin, m.Origin)
}

// reaches tells whether m is an earlier mount that was narrowed or widened while its files stayed where they were.
func (c *Changes) reaches(m, old mount) bool {
	if jobspec.Within(m.Source, old.Source) {
		return exists(c.store.dirOf(m.Source))
	}
	return jobspec.Within(old.Source, m.Source) && !c.scan.repeats(old.Path, m.Path)
}

// warnOfSecondCopies reports a directory whose copy lacks what services write to a directory in it.
func (c *Changes) warnOfSecondCopies() {
	binds := c.app.binds()
	for _, outer := range binds {
		for _, inner := range binds {
			below := strings.TrimPrefix(inner.Origin, outer.Origin)
			if inner.writable && jobspec.Within(inner.Origin, outer.Origin) && inner.Path != outer.Path+below {
				report{"services." + outer.service.Name, nil, &c.Warnings}.warn("volumes", "%s does not show what %s "+
					"writes; mount %s there too", outer.target+below, inner.service.Name, inner.source)
			}
		}
	}
}
