package compose

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
)

// onThisMachine returns HOST:PATH.
func onThisMachine(name string) string {
	host, _ := os.Hostname()
	return host + ":" + name
}

// identityOf returns what a directory keeps when it is renamed, or "". An inode's number alone is soon used again.
func identityOf(dir string) string {
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_INO|unix.STATX_BTIME, &st) != nil || st.Mask&unix.STATX_BTIME == 0 {
		return ""
	}
	return fmt.Sprintf("%d@%d.%09d", st.Ino, st.Btime.Sec, st.Btime.Nsec)
}

// checkOtherProjects looks for the data of a new copy in the user's other projects. Renaming the directory or
// changing `name` makes a new project, which would start from this machine's outdated files.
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
	sameDir := other.FromID != "" && other.FromID == identityOf(c.app.project.WorkingDir)
	for _, m := range other.Mounts {
		same := m.Path != "" && jobspec.Overlap(m.Origin, b.Origin) || sameDir && m.Name == b.Name
		alike := !c.app.NamedByCaller && m.Name == b.Name && slices.Contains(other.Services, b.service.Name) &&
			(m.Service == "" || m.Target == b.target) && !(here && exists(dir))
		if m.Replaced || !same && !alike || !other.hasData(m) {
			continue
		}
		const found = "%s starts without what the project %s has written to %s. If you have renamed that project, " +
			"add -p %[2]s to go on with its data. If this is another application, "
		name, data := filepath.Base(other.dir), other.dirOf(m.Source)
		if !c.app.NamedByCaller && !c.app.TrustFiles && (same || c.scan.hasMovedFilesOf(other, m.Path, b.Path)) {
			r.refuse("volumes", found+"add --trust-files instead", b.target, name, data)
		} else {
			r.warn("volumes", found+"do nothing", b.target, name, data)
		}
	}
}
