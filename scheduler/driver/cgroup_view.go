package driver

import (
	"path/filepath"
	"slices"
	"strings"

	"missingos/scheduler/driver/shim"
)

// shownControllers are the v1 controllers that a sandbox shows. Java ignores all limits unless it also finds cpuacct
// and cpuset, and runc does not start without devices. In those three, tasks stay in the daemon's cgroups.
var shownControllers = append([]string{"cpuacct", "cpuset", "devices"}, controllers...)

// view returns shim.Brief.CgroupView for a task. own is the daemon's cgroup for each of shownControllers.
func (g group) view(own map[string]string) map[string]string {
	if len(g.V1) == 0 {
		if g.V2 == "" {
			return nil
		}
		return map[string]string{".": g.V2}
	}
	mountedTogether := map[string][]string{}
	for _, c := range slices.Sorted(slices.Values(shownControllers)) {
		if own[c] != "" {
			mountedTogether[own[c]] = append(mountedTogether[own[c]], c)
		}
	}
	view := map[string]string{}
	for dir, names := range mountedTogether {
		if i := slices.IndexFunc(names, func(c string) bool { return slices.Contains(controllers, c) }); i >= 0 {
			dir = g.V1[names[i]] // the daemon's would show the cgroups of all tasks
		}
		if dir != "" {
			view[strings.Join(names, ",")] = dir
		}
	}
	if g.V2 != "" {
		view["unified"] = g.V2
	}
	return view
}

// pathInTask returns the path at which the task finds a file of one of its cgroups.
func (p *Process) pathInTask(dir, file string) string {
	for name, source := range p.CgroupView {
		if source == dir {
			return filepath.Join(shim.CgroupPath, name, file)
		}
	}
	return filepath.Join(dir, file)
}
