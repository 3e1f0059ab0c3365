package agent

import (
	"maps"
	"net"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// A Machine describes this node to the scheduler. It is not safe for concurrent use.
type Machine struct {
	// Limits returns the limits of the tasks' cgroup, which an operator may change at any time. Optional.
	Limits func() driver.Limits
	// GPUs is [driver.Driver.GPUs]. A label can lower that number, but not raise it. Optional.
	GPUs func() (count int, ok bool)

	limits     driver.Limits
	limitsRead time.Time
	name, host string
	capacity   work.Amount
	labels     map[string]string // given at the start
	recorded   bool              // the node's record has had those labels, and alone says what holds since
}

// NewMachine measures what this machine has for tasks: all its cores, nine tenths of its memory and half of the disk
// that holds dir. labels are those that the daemon was started with; an empty value removes one.
func NewMachine(name, address, dir string, labels map[string]string) *Machine {
	a := work.Amount{work.CPU: int64(runtime.NumCPU()) * 1000, work.Slots: dc.MaxNodeTasks}
	if info := (unix.Sysinfo_t{}); unix.Sysinfo(&info) == nil {
		a[work.Memory] = int64(info.Totalram) * int64(info.Unit) / 10 * 9 / dc.MiB
	}
	if disk := (unix.Statfs_t{}); unix.Statfs(dir, &disk) == nil {
		a[work.Disk] = int64(disk.Blocks) * int64(disk.Bsize) / 2 / dc.MiB
	}
	host, _, _ := net.SplitHostPort(address)
	return &Machine{name: name, host: host, capacity: a, labels: labels}
}

// Offer describes the node, given the labels and the drain mark of its record in the cluster map. A label with the name
// of a resource says how much of it there is.
func (m *Machine) Offer(recorded map[string]string, draining bool) *work.Node {
	labels := map[string]string{}
	if maps.Copy(labels, recorded); !m.recorded {
		m.recorded = true
		for key, value := range m.labels {
			m.recorded, labels[key] = m.recorded && labels[key] == value, value
		}
	}
	maps.DeleteFunc(labels, func(_, v string) bool { return v == "" })
	maps.Copy(labels, map[string]string{"node": m.name, "arch": runtime.GOARCH, "os": runtime.GOOS})
	capacity := m.limitedCapacity()
	found, hasSpec := 0, false
	if m.GPUs != nil {
		found, hasSpec = m.GPUs()
	}
	capacity[work.GPU] = int64(found)
	for r := range work.Resources {
		if said, err := jobspec.ParseAmount(r, labels[r.String()]); err == nil {
			capacity[r] = said
		}
	}
	if hasSpec {
		capacity[work.GPU] = min(capacity[work.GPU], int64(found))
	}
	capacity[work.Slots] = min(capacity[work.Slots], dc.MaxNodeTasks)
	return &work.Node{Name: m.name, Host: m.host, Capacity: capacity.Slice(), Labels: labels, Draining: draining}
}

// limitsKept is how long the limits of cgroups are not read again.
const limitsKept = 5 * time.Second

func (m *Machine) limitedCapacity() work.Amount {
	if m.Limits != nil && time.Since(m.limitsRead) > limitsKept {
		m.limits, m.limitsRead = m.Limits(), time.Now()
	}
	a := m.capacity
	if m.limits.MemoryBytes > 0 {
		a[work.Memory] = min(a[work.Memory], m.limits.MemoryBytes/10*9/dc.MiB)
	}
	if m.limits.Millicores > 0 {
		a[work.CPU] = min(a[work.CPU], m.limits.Millicores)
	}
	return a
}
