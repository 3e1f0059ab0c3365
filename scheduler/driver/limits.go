package driver

import (
	"fmt"
	"path/filepath"
	"slices"

	"missingos/scheduler/driver/shim"
)

// Limits are the lowest limits of a cgroup and of those above it. 0 means that there is none.
type Limits struct{ MemoryBytes, Millicores int64 }

// OwnLimits returns the limits of this process, such as those of its container or its systemd unit.
func OwnLimits() Limits {
	h := detect()
	g := group{V1: h.v1}
	if h.v2 != "" {
		g.V2 = filepath.Join(h.v2, ownGroups()[""])
	}
	return g.limits()
}

// Limits returns the limits that hold for all tasks together. A nil Driver has none.
func (d *Driver) Limits() Limits {
	switch {
	case d == nil:
		return Limits{}
	case len(d.group.dirs()) == 0: // tasks stay in the daemon's cgroups
		return OwnLimits()
	}
	return d.group.limits()
}

func (g group) limits() (l Limits) {
	for _, dir := range slices.Concat(ancestors(g.V2), ancestors(g.V1["memory"])) {
		l.MemoryBytes = lower(l.MemoryBytes, max(get(dir, "memory.max", ""), get(dir, "memory.limit_in_bytes", "")))
	}
	if l.MemoryBytes >= 1<<62 { // how v1 says that there is none
		l.MemoryBytes = 0
	}
	for _, dir := range slices.Concat(ancestors(g.V2), ancestors(g.V1["cpu"])) {
		quota, period := get(dir, "cpu.cfs_quota_us", ""), get(dir, "cpu.cfs_period_us", "")
		_, _ = fmt.Sscan(string(shim.ReadSmall(dir+"/cpu.max", make([]byte, 64))), &quota, &period) // or "max"
		if quota > 0 && period > 0 {
			l.Millicores = lower(l.Millicores, max(1, 1000*quota/period))
		}
	}
	return l
}

// ancestors returns dir and the directories above it. In a container, only the upper ones may exist.
func ancestors(dir string) (all []string) {
	for ; filepath.IsAbs(dir) && dir != "/"; dir = filepath.Dir(dir) {
		all = append(all, dir)
	}
	return all
}

func lower(a, b int64) int64 {
	if a <= 0 || b <= 0 {
		return max(a, b, 0)
	}
	return min(a, b)
}
