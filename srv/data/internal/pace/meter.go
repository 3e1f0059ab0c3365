package pace

import (
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs/blockdevice"
	"golang.org/x/sys/unix"
)

// A Meter measures the load of this machine. It is not safe for concurrent use.
type Meter struct {
	Address string // HOST:PORT, on the link to the other nodes

	link   string // the interface that has it
	at     time.Time
	busyMs map[uint64]uint64 // by device
}

// Measure describes the time since the last call. It may block for as long as the disk of one of dirs hangs.
func (m *Meter) Measure(dirs []string) Load {
	devices := map[uint64]bool{}
	for _, dir := range dirs {
		var st unix.Stat_t
		if unix.Stat(dir, &st) == nil {
			devices[st.Dev] = true
		}
	}
	var stats []blockdevice.Diskstats // filesystems such as ZFS and Btrfs are not found in them
	if fs, err := blockdevice.NewDefaultFS(); err == nil {
		stats, _ = fs.ProcDiskstats()
	}
	return Load{Disks: len(devices), Busy: m.busy(devices, stats, time.Now()), LinkRate: m.linkRate()}
}

func (m *Meter) busy(devices map[uint64]bool, stats []blockdevice.Diskstats, now time.Time) float64 {
	before, elapsedMs := m.busyMs, float64(max(now.Sub(m.at).Milliseconds(), 1))
	m.at, m.busyMs = now, map[uint64]uint64{}
	sum, known := 0.0, 0.0
	for _, s := range stats {
		device := unix.Mkdev(s.MajorNumber, s.MinorNumber)
		if !devices[device] {
			continue
		}
		m.busyMs[device] = s.IOsTotalTicks
		if was, ok := before[device]; ok && was <= s.IOsTotalTicks { // the counter wraps after 49 days
			sum, known = sum+float64(s.IOsTotalTicks-was)/elapsedMs, known+1
		}
	}
	if known == 0 {
		return 1
	}
	return sum / known
}

// linkRate is 0 for a virtual interface, which has no speed or -1.
func (m *Meter) linkRate() int64 {
	if m.link == "" {
		m.link = interfaceOf(m.Address)
	}
	text, _ := os.ReadFile("/sys/class/net/" + m.link + "/speed")
	megabits, _ := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 32)
	return max(megabits, 0) * 1e6 / 8
}

func interfaceOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	interfaces, _ := net.Interfaces() // on failure, the link is not known
	for _, i := range interfaces {
		addrs, _ := i.Addrs()
		if slices.ContainsFunc(addrs, func(a net.Addr) bool { return strings.HasPrefix(a.String(), host+"/") }) {
			return i.Name
		}
	}
	return ""
}
