package compose

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"

	"missingos/scheduler/jobspec"
)

// onThisMachine returns HOST:PATH.
func onThisMachine(name string) string {
	host, _ := os.Hostname()
	return host + ":" + name
}

// checkOtherProjects looks for the data of a new copy in the user's other projects. A project is named after its
// directory by default, so renaming that makes a new project, which would start from this machine's outdated files.
func (c *Changes) checkOtherProjects(refusals *[]string) {
	s := c.store
	fresh := slices.DeleteFunc(c.app.binds(), func(b bind) bool {
		return !b.writable || !c.starts(b.service.Name) || exists(filepath.Join(s.dir, b.Path))
	})
	if len(fresh) == 0 {
		return
	}
	projects, _ := os.ReadDir(filepath.Dir(s.dir))
	for _, entry := range projects {
		other, err := OpenStore(s.mount, s.uid, entry.Name())
		if err != nil || other.dir == s.dir || other.Read() != nil {
			continue
		}
		if other.Mounts == nil {
			other.Mounts = other.mountsOf013("/unknown/directory", nil)
		}
		for _, b := range fresh {
			c.compareProject(report{"services." + b.service.Name, refusals, &c.Warnings}, b, other)
		}
	}
}

func (c *Changes) compareProject(r report, b bind, other *Store) {
	dir, here := strings.CutPrefix(other.From, onThisMachine(""))
	namedByDir := c.app.Name == loader.NormalizeProjectName(filepath.Base(c.app.project.WorkingDir))
	for _, m := range other.Mounts {
		same := m.Path != "" && jobspec.Overlap(m.Origin, b.Origin)
		alike := namedByDir && m.Name == b.Name && slices.Contains(other.Services, b.service.Name) &&
			(m.Service == "" || m.Target == b.target) && !(here && exists(dir))
		if m.Replaced || !same && !alike || !other.hasData(m) {
			continue
		}
		const found = "%s starts without what the project %s has written to %s. If this is that project, add -p %[2]s"
		name, data := filepath.Base(other.dir), other.dirOf(m.Source)
		// Where the other's directory is not known, only equal files show that it is this one.
		if namedByDir && (same || here || c.scan.hasFilesOf(other, m.Path, b.Path)) && !c.app.TrustFiles {
			r.refuse("volumes", found+"; if not, add --trust-files", b.target, name, data)
		} else {
			r.warn("volumes", found, b.target, name, data)
		}
	}
}
