package driver

import (
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/mounttable"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// cgroupRoot is the directory of all tasks in each hierarchy.
const cgroupRoot = "dc"

// shimsGroup, below that, keeps shims out of the daemon's group, which a service manager empties when it restarts that.
const shimsGroup = "shims"

// controllers are those that limit tasks.
var controllers = []string{"memory", "cpu", "pids"}

// hierarchies are the cgroup hierarchies that this machine has mounted.
type hierarchies struct {
	v2 string            // mount point of the v2 hierarchy, perhaps without controllers; "" if there is none
	v1 map[string]string // by controller, the directory under which groups are made: mount point and own group
}

// detect reads the mounts. Nothing is changed.
func detect() hierarchies {
	h := hierarchies{v1: map[string]string{}}
	mounts, err := mounttable.Read()
	if err != nil {
		return h
	}
	own := ownGroups()
	for _, m := range mounts {
		switch m.FSType {
		case "cgroup2":
			if h.v2 == "" && shows(m.Mountpoint, unix.CGROUP2_SUPER_MAGIC) {
				h.v2 = m.Mountpoint
			}
		case "cgroup":
			if !shows(m.Mountpoint, unix.CGROUP_SUPER_MAGIC) {
				continue
			}
			for c := range strings.SplitSeq(m.VFSOptions, ",") {
				if slices.Contains(shownControllers, c) && h.v1[c] == "" {
					h.v1[c] = filepath.Join(m.Mountpoint, own[c])
					if !slices.Contains(controllers, c) && unix.Access(h.v1[c], unix.F_OK) != nil {
						h.v1[c] = m.Mountpoint // a container has only its own group mounted
					}
				}
			}
		}
	}
	return h
}

// shows tells whether a file system of that type is what one sees at path: another may be mounted over it.
func shows(path string, magic int64) bool {
	var st unix.Statfs_t
	return unix.Statfs(path, &st) == nil && int64(st.Type) == magic
}

// ownGroups gives this process' group by v1 controller, and under "" that in v2.
func ownGroups() map[string]string {
	own := map[string]string{}
	text, _ := os.ReadFile("/proc/self/cgroup")
	for line := range strings.Lines(string(text)) {
		parts := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(parts) != 3 {
			continue
		}
		for _, c := range strings.Split(parts[1], ",") {
			own[c] = parts[2]
		}
	}
	return own
}

// A group is the cgroups of one task, or of a node's tasks.
type group struct {
	V2 string            // "" if there is none
	V1 map[string]string // by controller
}

// nodeGroup makes the groups of a node's tasks, as far as that is allowed. delegated is Config.Cgroup.
func nodeGroup(name, delegated string) group {
	h, g := detect(), group{V1: map[string]string{}}
	for c, base := range h.v1 {
		dir := filepath.Join(base, cgroupRoot, name)
		if slices.Contains(controllers, c) && makeReadable(filepath.Dir(dir), dir) == nil {
			g.V1[c] = dir
		}
	}
	if h.v2 == "" {
		return g
	}
	bases := []string{h.v2, filepath.Join(h.v2, ownGroups()[""])} // an ordinary user may have been given the second
	if delegated != "" {
		bases = []string{delegated}
	}
	for _, base := range bases {
		dir, shims := filepath.Join(base, cgroupRoot, name), filepath.Join(base, cgroupRoot, shimsGroup)
		if os.MkdirAll(shims, 0o755) == nil && canEnter(shims) && makeReadable(filepath.Dir(dir), dir) == nil {
			g.V2 = dir
			enable(base, filepath.Dir(dir), dir)
			break
		}
	}
	return g
}

// makeReadable makes cgroups in which tasks of all users can read their limits, whatever the daemon's umask.
func makeReadable(dirs ...string) error {
	for _, dir := range dirs {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
		_ = os.Chmod(dir, 0o755) // another user's daemon may own it
	}
	return nil
}

// canEnter tries to fork into a group, which takes Linux 5.7 and a clone3 that no filter refuses.
func canEnter(dir string) bool {
	f, err := os.Open(dir)
	if err != nil {
		return false
	}
	defer f.Close()
	_, err = syscall.ForkExec("/", nil, &syscall.ProcAttr{Dir: os.DevNull, Sys: &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(f.Fd())}})
	return err == unix.ENOTDIR
}

// enable hands controllers down. A group that has processes, as the root of a container does, refuses memory; it would take the others, and then no process
// could enter a group below it. A limit that cannot be set tells of it.
func enable(dirs ...string) {
	for _, dir := range dirs {
		for _, c := range controllers {
			if set(dir, "cgroup.subtree_control", "+"+c) != nil && c == "memory" {
				return
			}
		}
	}
}

func (g group) child(name string) group {
	child := group{V1: map[string]string{}}
	if g.V2 != "" {
		child.V2 = filepath.Join(g.V2, name)
	}
	for c, dir := range g.V1 {
		child.V1[c] = filepath.Join(dir, name)
	}
	return child
}

func (g group) name() string { return filepath.Base(cmp.Or(g.dirs()...)) }

func (g group) old() []string { return slices.Compact(slices.Sorted(maps.Values(g.V1))) }

func (g group) dirs() []string {
	if g.V2 == "" {
		return g.old()
	}
	return append(g.old(), g.V2)
}

func set(dir, file string, value any) error {
	if dir == "" {
		return fs.ErrNotExist
	}
	fd, err := unix.Open(dir+"/"+file, unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	for { // v1 refuses a limit of memory while a signal is pending, also one of Go's runtime
		if _, err = unix.Write(fd, fmt.Append(nil, value)); err != unix.EINTR {
			return err
		}
	}
}

// get reads the number after a key in a file; 0 if there is none.
func get(dir, file, key string) int64 {
	if dir == "" {
		return 0
	}
	var buf [4096]byte
	for line := range strings.Lines(string(shim.ReadSmall(dir+"/"+file, buf[:]))) {
		if digits, ok := strings.CutPrefix(line, key); ok {
			n, _ := strconv.ParseInt(strings.TrimSpace(digits), 10, 64)
			return n
		}
	}
	return 0
}

// create makes a task's groups and sets its limits. Those that cannot be set it names in note.
func (g group) create(s *jobspec.Spec) (note string, err error) {
	if err := makeReadable(g.dirs()...); err != nil {
		return "", err
	}
	milli, bytes := s.Need[work.CPU], s.MemoryLimit()*dc.MiB
	if bytes < 0 {
		bytes = math.MaxInt64 // the kernel takes it for no limit
	}
	if isLogin(s) {
		milli = max(milli, minLoginMilliCPU)
	}
	if s.Preemptible {
		milli = 0
	}
	var missing []string
	for _, l := range []struct {
		controller, v1, v2 string
		inV1, inV2         int64
		optional           bool // swap is not always accounted
	}{
		{"cpu", "cpu.shares", "cpu.weight", max(2, min(milli*1024/1000, 262144)), max(1, min(milli/10, 10000)), false},
		{"memory", "memory.limit_in_bytes", "memory.max", bytes, bytes, false},
		{"memory", "memory.memsw.limit_in_bytes", "memory.swap.max", bytes, 0, true},
		{"pids", "pids.max", "pids.max", int64(s.Pids), int64(s.Pids), false},
	} {
		if set(g.V1[l.controller], l.v1, l.inV1) != nil && set(g.V2, l.v2, l.inV2) != nil && !l.optional {
			missing = append(missing, l.controller)
		}
	}
	if micros := s.Limit[work.CPU] * 100; micros > 0 { // in each period of 100 ms
		if set(g.V1["cpu"], "cpu.cfs_quota_us", micros) != nil && set(g.V2, "cpu.max", micros) != nil {
			missing = append(missing, "cpu-limit")
		}
	}
	if len(missing) > 0 {
		note = "not enforced because cgroups are unavailable: " + strings.Join(missing, ", ")
	}
	return note, nil
}

// oom tells whether the kernel has killed a process of the group for want of memory.
func (g group) oom() bool {
	dir, file := g.oomCounter()
	return get(dir, file, "oom_kill ") > 0
}

// oomCounter names the file with the line oom_kill. dir is empty without cgroups.
func (g group) oomCounter() (dir, file string) {
	if dir := g.V1["memory"]; dir != "" {
		return dir, "memory.oom_control"
	}
	return g.V2, "memory.events"
}

// cpu is in microseconds.
func (g group) cpu() int64 { return get(g.V2, "cpu.stat", "usage_usec ") }

// memory is the working set in bytes: all but the cache that can be dropped at once.
func (g group) memory() int64 {
	if dir := g.V1["memory"]; dir != "" {
		return get(dir, "memory.usage_in_bytes", "") - get(dir, "memory.stat", "inactive_file ")
	}
	return get(g.V2, "memory.current", "") - get(g.V2, "memory.stat", "inactive_file ")
}

func members(dir string) (pids []int) {
	text, _ := os.ReadFile(filepath.Join(dir, "cgroup.procs"))
	for f := range strings.FieldsSeq(string(text)) {
		if pid, err := strconv.Atoi(f); err == nil && pid > 0 {
			pids = append(pids, pid)
		}
	}
	return pids
}

// destroy kills what is in the groups and removes them. It tells whether nothing is left; if not, it is to be called again.
func (g group) destroy() (gone bool) {
	gone = true
	for _, dir := range g.dirs() {
		if err := unix.Rmdir(dir); err != unix.EBUSY {
			continue
		}
		gone = false
		if set(dir, "cgroup.kill", 1) != nil { // v1, or before Linux 5.14
			for _, pid := range members(dir) {
				_ = unix.Kill(pid, unix.SIGKILL)
			}
		}
		for _, below := range subgroups(dir) { // which a task without a sandbox may have made
			group{V2: filepath.Join(dir, below)}.destroy()
		}
	}
	return gone
}

func subgroups(dir string) (names []string) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if e.IsDir() {
			names = append(names, e.Name())
		}
	}
	return names
}
