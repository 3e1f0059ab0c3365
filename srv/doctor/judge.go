package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/doctor/doctorpb"
)

// A Level says how bad a finding is.
type Level string

// The levels. A problem harms the cluster now, and a warning may harm it later.
const (
	OK      Level = "ok"
	Warning Level = "warning"
	Problem Level = "problem"
)

// A Finding is one result of a check.
type Finding struct {
	Check  string   `json:"check"`
	Level  Level    `json:"level"`
	Nodes  []string `json:"nodes,omitempty"` // empty if it is about the whole cluster
	Text   string   `json:"text"`
	Advice string   `json:"advice,omitempty"`
	// Alert is the name of the alert that the finding shows, if any.
	Alert string `json:"alert,omitempty"`
	// Unchecked says that the check could not run, so it has not passed.
	Unchecked bool `json:"unchecked,omitempty"`
}

// The thresholds of the checks.
const (
	clockWarning = time.Second
	clockProblem = 5 * time.Second // from here on a node does not use its own clock
	slowSync     = 50 * time.Millisecond
)

// sandboxKernel is the first Linux that has all that a sandbox needs.
var sandboxKernel = dc.Version{5, 14, 0}

// A machineCheck judges one node. The first fault that applies is reported. If no node has one, summary describes all.
type machineCheck struct {
	name    string
	fault   func(*doctorpb.Facts) (level Level, text, advice string)
	summary func([]*doctorpb.Facts) string
}

var machineChecks = []machineCheck{
	{"kernel", kernelFault, kernelSummary},
	{"fuse", fuseFault, func([]*doctorpb.Facts) string { return "mounting is possible" }},
	{"cgroups", cgroupFault, func([]*doctorpb.Facts) string {
		return "memory, processor and processes can be limited"
	}},
	{"clocks", clockFault, clockSummary},
	{"disk latency", latencyFault, latencySummary},
	{"disk space", spaceFault, spaceSummary},
}

// JudgeMachines checks the nodes that have answered. Nodes with the same fault share a finding.
func JudgeMachines(nodes []*doctorpb.Facts) (findings []Finding) {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(f *doctorpb.Facts) bool { return f.NoAnswer != "" })
	if len(nodes) == 0 {
		return nil
	}
	for _, check := range machineChecks {
		var faults merger
		for _, facts := range nodes {
			if level, text, advice := check.fault(facts); level != OK {
				faults.add(facts.Node, Finding{Check: check.name, Level: level, Text: text, Advice: advice})
			}
		}
		findings = append(findings, faults.or(check.name, check.summary(nodes))...)
	}
	return slices.Concat(findings, judgeLimits(nodes), judgeContainment(nodes), judgeVolumes(nodes),
		judgeFilesystems(nodes), judgeFeatures(nodes), judgeAutomounts(nodes), judgeIndexing(nodes), judgeWeb(nodes))
}

// judgeWeb has a finding only if a web listener undercuts mode enforce.
func judgeWeb(nodes []*doctorpb.Facts) []Finding {
	var faults merger
	for _, facts := range nodes {
		if facts.WebWithoutLogin {
			faults.add(facts.Node, Finding{
				Check: "web", Level: Warning,
				Text:   "the mode is enforce, but the web listener answers callers who have not signed in",
				Advice: "Start dcd with --web-login required.",
			})
		}
	}
	return faults.findings
}

// judgeContainment has no finding if no node contains its tasks.
func judgeContainment(nodes []*doctorpb.Facts) []Finding {
	const check = "containment"
	if !slices.ContainsFunc(nodes, (*doctorpb.Facts).GetContains) {
		return nil
	}
	var faults merger
	for _, facts := range nodes {
		for _, gap := range facts.ContainmentGaps {
			faults.add(facts.Node, warningOf(check, gap))
		}
	}
	return faults.or(check, "tasks can be contained, and their disk limited")
}

// judgeVolumes has a finding only for nodes whose tasks cannot have disks.
func judgeVolumes(nodes []*doctorpb.Facts) []Finding {
	var faults merger
	for _, facts := range nodes {
		if facts.NoDisks != "" {
			faults.add(facts.Node, warningOf("volumes", "volumes cannot be disks, because "+facts.NoDisks))
		}
	}
	return faults.findings
}

// judgeAutomounts has a finding only for nodes with automount points that are not followed.
func judgeAutomounts(nodes []*doctorpb.Facts) []Finding {
	var faults merger
	for _, facts := range nodes {
		if len(facts.Automounts) > 0 {
			faults.add(facts.Node, Finding{
				Check: "automounts", Level: Warning,
				Text:   "tasks cannot use what is automounted at " + Abbreviate(facts.Automounts) + " after their start",
				Advice: "If they need that, give those directories to dcd run --follow-mounts (DCD_FOLLOW_MOUNTS).",
			})
		}
	}
	return faults.findings
}

// warningOf takes a text of the form "fault; advice".
func warningOf(check, gap string) Finding {
	text, advice, _ := strings.Cut(gap, "; ")
	if advice != "" {
		advice = strings.ToUpper(advice[:1]) + advice[1:] + "."
	}
	return Finding{Check: check, Level: Warning, Text: text, Advice: advice}
}

// A merger collects the findings of one check, and lists the nodes of equal ones together.
type merger struct {
	findings []Finding
	byText   map[string]int
}

func (m *merger) add(node string, f Finding) {
	i, ok := m.byText[f.Text]
	if !ok {
		if m.byText == nil {
			m.byText = map[string]int{}
		}
		i, m.byText[f.Text] = len(m.findings), len(m.findings)
		m.findings = append(m.findings, f)
	}
	m.findings[i].Nodes = append(m.findings[i].Nodes, node)
}

// or returns the findings with the problems first or, if there are none, one that says that all is well.
func (m *merger) or(check, well string) []Finding {
	if len(m.findings) == 0 {
		return []Finding{{Check: check, Level: OK, Text: well}}
	}
	slices.SortStableFunc(m.findings, func(a, b Finding) int {
		return strings.Compare(string(a.Level), string(b.Level))
	})
	return m.findings
}

func kernelFault(f *doctorpb.Facts) (Level, string, string) {
	var v dc.Version
	if n, _ := fmt.Sscanf(f.Kernel, "%d.%d", &v[0], &v[1]); n == 2 && v.Before(sandboxKernel) && !f.Sandboxes {
		return Warning, "Linux " + f.Kernel + " is too old for sandboxes", "Install Linux 5.14 or later."
	}
	if f.RunsTasks && !f.Sandboxes {
		return Warning, "tasks run without a sandbox", "Run the daemon as root, where it may create namespaces."
	}
	return OK, "", ""
}

func kernelSummary(nodes []*doctorpb.Facts) string {
	var releases []string
	for _, f := range nodes {
		releases = append(releases, f.Kernel)
	}
	slices.Sort(releases)
	return "Linux " + Abbreviate(slices.Compact(releases))
}

func fuseFault(f *doctorpb.Facts) (Level, string, string) {
	level, fault := Problem, f.FuseProblem
	if fault == "" {
		level, fault = Warning, f.FuseTimeout
	}
	if fault == "" {
		return OK, "", ""
	}
	text, advice, _ := strings.Cut(fault, "; ")
	if advice == "" {
		advice = "check the device /dev/fuse"
	}
	return level, text, strings.ToUpper(advice[:1]) + advice[1:] + "."
}

func cgroupFault(f *doctorpb.Facts) (Level, string, string) {
	if len(f.MissingControllers) == 0 {
		return OK, "", ""
	}
	return Warning, "these limits of tasks are not enforced: " + strings.Join(f.MissingControllers, ", "),
		"Run the daemon as root with cgroups mounted, or in a systemd unit with Delegate=yes."
}

func ahead(f *doctorpb.Facts) time.Duration { return time.Duration(f.ClockAheadMs) * time.Millisecond }

func clockFault(f *doctorpb.Facts) (Level, string, string) {
	const advice = "Run NTP, for example chrony or systemd-timesyncd."
	direction := "ahead of"
	if f.ClockAheadMs < 0 {
		direction = "behind"
	}
	off := ahead(f).Abs()
	text := fmt.Sprintf("the clock is %s %s the cluster's time", off.Round(100*time.Millisecond), direction)
	switch {
	case off > clockProblem:
		return Problem, text, advice
	case off > clockWarning:
		return Warning, text, advice
	case !f.ClockSynchronized:
		return Warning, "nothing keeps the clock synchronized", advice
	}
	return OK, "", ""
}

func clockSummary(nodes []*doctorpb.Facts) string {
	var most time.Duration
	for _, f := range nodes {
		most = max(most, ahead(f).Abs())
	}
	return fmt.Sprintf("synchronized, and at most %d ms off", most.Milliseconds())
}

func medianSync(f *doctorpb.Facts) time.Duration {
	return time.Duration(f.Disk.GetMedianSyncUs()) * time.Microsecond
}

func latencyFault(f *doctorpb.Facts) (Level, string, string) {
	const advice = "Every write waits for a sync. Look for other load on the disk, or use a local SSD."
	switch d := f.Disk; {
	case d.GetError() != "":
		return Problem, "cannot write to " + d.Dir + ": " + d.Error, "Check the directory's owner, the disk and dmesg."
	case d.GetLongestSyncUs() >= diskPatience.Microseconds():
		return Problem, fmt.Sprintf("a sync took %s or longer", diskPatience), advice
	case d.GetInMemory():
		return Warning, "the data directory is in memory, and is lost at a reboot", "Move it to a disk."
	case medianSync(f) > slowSync:
		return Warning, fmt.Sprintf("a sync takes %d ms", medianSync(f).Milliseconds()), advice
	}
	return OK, "", ""
}

func latencySummary(nodes []*doctorpb.Facts) string {
	var slowest time.Duration
	for _, f := range nodes {
		slowest = max(slowest, medianSync(f))
	}
	return fmt.Sprintf("a sync takes %.1f ms on the slowest disk", slowest.Seconds()*1000)
}

func gibibytes(n uint64) string { return fmt.Sprintf("%.1f GiB", float64(n)/dc.GiB) }

func spaceFault(f *doctorpb.Facts) (Level, string, string) {
	const advice = "Delete data, enlarge the disk, or add nodes."
	switch d := f.Disk; {
	case d.GetShortage() != "" && (d.FreeBytes > d.ReserveBytes || d.TotalBytes == 0):
		return Problem, "the node stores nothing, since " + d.Shortage,
			"Free space or inodes, repair and remount the disk, or raise the daemon's limit of open files."
	case d.GetTotalBytes() == 0: // reported as latency
	case d.FreeBytes <= d.ReserveBytes:
		return Problem, fmt.Sprintf("the disk is full: %s are free, and the reserve is %s",
			gibibytes(d.FreeBytes), gibibytes(d.ReserveBytes)), advice
	case d.FreeBytes-d.ReserveBytes < d.TotalBytes/20:
		return Warning, "the disk will be full after " + gibibytes(d.FreeBytes-d.ReserveBytes) + " more", advice
	}
	return OK, "", ""
}

func spaceSummary(nodes []*doctorpb.Facts) string {
	least := nodes[0].Disk.GetFreeBytes()
	for _, f := range nodes {
		least = min(least, f.Disk.GetFreeBytes())
	}
	return "at least " + gibibytes(least) + " are free"
}

// Abbreviate lists the first few names, and says how many more there are.
func Abbreviate(names []string) string {
	const shown = 8
	if len(names) <= shown {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
}
