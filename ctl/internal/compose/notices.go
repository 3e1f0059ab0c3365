package compose

import (
	"slices"
	"strings"

	"missingos/scheduler/jobspec"
)

const firstUpAsInDocker = "this project's services now run as in Docker: HOME and the working directory are the " +
	"image's, and the host name is `hostname` or the job's name. If a program has named its data after the node's " +
	"host name, as RabbitMQ does, set `hostname` to that name"

// warnOfSharing names each directory that several tasks write to.
func (c *Changes) warnOfSharing() {
	writers := slices.DeleteFunc(mountsOf(c.app.Services), func(m mount) bool {
		s := c.app.Service(m.Service)
		v := s.spec.Volumes[m.Target]
		return v.ReadOnly || v.Exclusive || v.Disk != "" || s.idle || s.Awaited || s.Replicas == 0 || s.isFile(v)
	})
	for _, m := range writers {
		var names []string
		for _, other := range writers {
			if jobspec.Within(other.Source, m.Source) {
				names = appendNew(names, other.Service)
			}
		}
		who := strings.Join(names, ", ")
		if len(names) == 1 && c.app.Service(m.Service).spec.Count == 1 {
			continue
		} else if len(names) == 1 {
			who = "the tasks of " + who
		}
		what, advice := m.Origin, "use a named volume and --disks"
		if i := slices.IndexFunc(c.app.Volumes, func(v Volume) bool { return v.Source == m.Source }); i >= 0 {
			if c.app.Volumes[i].shared || orZero(c.app.Disks) { // the user knows, or is told why it is no disk
				continue
			}
			what, advice = "volumes."+c.app.Volumes[i].Name, "use --disks"
		} else if what == "" {
			what = m.Source
		}
		report{what, nil, &c.Warnings}.warn("", "%s write to it. They can share files, but not sockets or pipes, "+
			"and SQLite in WAL mode is slow; for those, %s", who, advice)
	}
}
