package inspect

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"missingos/srv/dc"
)

// A Target is a process to inspect.
type Target struct {
	PID   int
	Start uint64 // in clock ticks since boot; tells it from a later process with its pid
	UID   uint32 // of the user on whose behalf it is read, or the first of the range of an image
}

// newTarget identifies the process that has the pid now.
func newTarget(pid int, uid uint32) Target {
	const startField = 19 // after the name
	t := Target{PID: pid, UID: uid}
	stat := procDir(pid).read("stat")
	if fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:]); len(fields) > startField {
		t.Start, _ = strconv.ParseUint(fields[startField], 10, 64)
	}
	return t
}

// ErrGone says that a process or thread has ended.
var ErrGone = errors.New("the process has ended")

// A procDir is the directory in /proc of a process or thread. What cannot be read is empty.
type procDir int

func (d procDir) path(file string) string { return fmt.Sprintf("/proc/%d/%s", d, file) }

func (d procDir) read(file string) string {
	data, _ := os.ReadFile(d.path(file))
	return string(data)
}

func (d procDir) status(key string) string {
	_, rest, _ := strings.Cut(d.read("status"), "\n"+key+":\t")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

func (d procDir) name() string { return strings.TrimSuffix(d.read("comm"), "\n") }

// innerID is the id in the innermost pid namespace.
func (d procDir) innerID() int {
	ids := d.status("NSpid")
	id, _ := strconv.Atoi(ids[strings.LastIndexByte(ids, '\t')+1:])
	return id
}

// root is the prefix that /proc shows before the paths of a process that has changed its root.
func (d procDir) root() string {
	root, _ := os.Readlink(d.path("root"))
	return strings.TrimSuffix(root, "/")
}

func (d procDir) program() string {
	program, _ := os.Readlink(d.path("exe"))
	return strings.TrimPrefix(program, d.root())
}

// A process is an opened Target.
type process struct {
	Target
	procDir  // of a live thread, since the first one may have exited
	threads  []procDir
	memory   *os.File
	mappings []mapping
}

// openProcess leaves it to the caller to close memory.
func openProcess(t Target) (p *process, err error) {
	p = &process{Target: t}
	entries, _ := os.ReadDir(procDir(t.PID).path("task"))
	for _, e := range entries {
		if id, _ := strconv.Atoi(e.Name()); id != t.PID {
			p.threads = append(p.threads, procDir(id))
		} else if !procDir(id).ended() {
			p.threads = slices.Insert(p.threads, 0, procDir(id))
		}
	}
	if len(p.threads) == 0 {
		return nil, ErrGone
	}
	p.procDir = p.threads[0]
	p.memory, err = os.Open(p.path("mem"))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESRCH) {
		return nil, ErrGone
	} else if err != nil {
		return nil, err
	}
	p.mappings = parseMappings(p.read("maps"), p.root())
	if err := p.check(); err != nil {
		p.memory.Close()
		return nil, err
	}
	return p, nil
}

func (d procDir) ended() bool {
	state := d.status("State")
	return state == "" || state[0] == 'Z' || state[0] == 'X'
}

// check refuses a process that the user could not trace, such as a set-user-id program that a task without a sandbox
// has started. The kernel gives the files of such a process to root. Call it after reading: the process may exec.
func (p *process) check() error {
	var st syscall.Stat_t
	err := syscall.Stat(p.path("mem"), &st)
	switch {
	case err != nil || newTarget(p.PID, p.UID) != p.Target || p.status("VmSize") == "":
		return ErrGone
	case p.UID != 0 && st.Uid != p.UID && !dc.InImageRange(p.UID, st.Uid):
		return dc.Errorf(dc.Denied, "", "", "the process runs as another user or is not dumpable")
	}
	return nil
}

// A mapping is an entry of /proc/PID/maps or smaps.
type mapping struct {
	start, end, offset uint64
	permissions        string // such as "r-xp"
	device             string
	inode              uint64
	path               string
	deleted            bool
	// Only from smaps:
	modified bool // it has private pages, in memory or in swap
	excluded bool // from cores: a device's memory, or by madvise(2)
}

func (m *mapping) has(permission string) bool { return strings.Contains(m.permissions, permission) }

func (m *mapping) name() string { return path.Base(m.path) }

func parseMappings(text, root string) (all []mapping) {
	for line := range strings.Lines(text) {
		var m mapping
		switch key, value, _ := strings.Cut(line, " "); {
		case !strings.HasSuffix(key, ":"):
			_, err := fmt.Sscanf(line, "%x-%x %s %x %s %d",
				&m.start, &m.end, &m.permissions, &m.offset, &m.device, &m.inode)
			if err != nil || m.start >= m.end {
				continue
			}
			if at := strings.IndexAny(line, "/["); at >= 0 {
				m.path = strings.TrimSpace(strings.TrimPrefix(line[at:], root))
				m.path, m.deleted = strings.CutSuffix(m.path, " (deleted)")
			}
			all = append(all, m)
		case len(all) == 0:
		case key == "VmFlags:":
			all[len(all)-1].excluded = strings.Contains(line, " dd") || strings.Contains(line, " io")
		case (key == "Anonymous:" || key == "Swap:" || key == "Private_Hugetlb:") && strings.TrimSpace(value) != "0 kB":
			all[len(all)-1].modified = true
		}
	}
	return all
}
