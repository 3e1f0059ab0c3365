package doctor

import (
	"bufio"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"missingos/srv/doctor/doctorpb"
)

// The shares of a limit whose use is a warning, and a problem.
const (
	limitWarning = 0.75
	limitProblem = 0.95
)

// openFilesLimit is the one limit that is no sysctl.
const openFilesLimit = "LimitNOFILE"

// measureLimits measures this process and its machine.
func measureLimits() []*doctorpb.Limit {
	var files unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &files) // it fails only for an unknown resource
	return readLimits(os.DirFS("/proc"), files.Cur)
}

// readLimits leaves out what proc does not show, as in a container or without a module.
func readLimits(proc fs.FS, maxOpenFiles uint64) []*doctorpb.Limit {
	number := func(path string) (n uint64) {
		text, _ := fs.ReadFile(proc, path)
		_, _ = fmt.Sscan(string(text), &n)
		return n
	}
	var load string
	var running, threads uint64
	text, _ := fs.ReadFile(proc, "loadavg")
	_, _ = fmt.Sscanf(string(text), "%s %s %s %d/%d", &load, &load, &load, &running, &threads)
	descriptors, _ := fs.ReadDir(proc, "self/fd")
	return slices.DeleteFunc([]*doctorpb.Limit{
		{Name: "vm.max_map_count", Used: countLines(proc, "self/maps"), Max: number("sys/vm/max_map_count")},
		{Name: openFilesLimit, Used: uint64(len(descriptors)), Max: maxOpenFiles},
		{Name: "fs.file-max", Used: number("sys/fs/file-nr"), Max: number("sys/fs/file-max")},
		{Name: "kernel.pid_max", Used: threads, Max: number("sys/kernel/pid_max")},
		{Name: "kernel.threads-max", Used: threads, Max: number("sys/kernel/threads-max")},
		{
			Name: "net.netfilter.nf_conntrack_max",
			Used: number("sys/net/netfilter/nf_conntrack_count"), Max: number("sys/net/netfilter/nf_conntrack_max"),
		},
		{
			Name: "net.ipv4.neigh.default.gc_thresh3", // the table has a heading
			Used: max(countLines(proc, "net/arp"), 1) - 1, Max: number("sys/net/ipv4/neigh/default/gc_thresh3"),
		},
	}, func(l *doctorpb.Limit) bool { return l.Used == 0 || l.Max == 0 })
}

func countLines(proc fs.FS, path string) (n uint64) {
	f, err := proc.Open(path)
	if err != nil {
		return 0
	}
	defer f.Close()
	for lines := bufio.NewScanner(f); lines.Scan(); {
		n++
	}
	return n
}

// judgeLimits has no finding if all nodes are too old to measure their limits.
func judgeLimits(nodes []*doctorpb.Facts) []Finding {
	const check = "limits"
	var faults merger
	var nearest *doctorpb.Limit
	for _, facts := range nodes {
		for _, l := range facts.Limits {
			if nearest == nil || usedShare(l) > usedShare(nearest) {
				nearest = l
			}
			level, reached := Problem, limitProblem
			if usedShare(l) < limitProblem {
				level, reached = Warning, limitWarning
			}
			if usedShare(l) >= reached { // the text has no exact use, so that nodes share it
				text := fmt.Sprintf("%s is %d, and at least %.0f%% of that is in use", l.Name, l.Max, 100*reached)
				faults.add(facts.Node, Finding{Check: check, Level: level, Text: text, Advice: limitAdvice(l)})
			}
		}
	}
	if nearest == nil {
		return nil
	}
	return faults.or(check, fmt.Sprintf("the nearest is %s, with %d of %d in use", nearest.Name, nearest.Used,
		nearest.Max))
}

func usedShare(l *doctorpb.Limit) float64 { return float64(l.Used) / float64(max(l.Max, 1)) }

func limitAdvice(l *doctorpb.Limit) string {
	if l.Name == openFilesLimit {
		return "Raise the hard limit of open files with `systemctl edit dcd` or `ulimit -Hn`, and start dcd again."
	}
	return fmt.Sprintf("Set %s=%d with sysctl and in /etc/sysctl.d.", l.Name, 4*l.Max)
}
