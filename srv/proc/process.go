package proc

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// A Process is one process at the moment it was read. Its texts have passed [Escape].
type Process struct {
	Node string `json:"node"`
	PID  int    `json:"pid"`
	PPID int    `json:"ppid"`
	// ID differs between two processes of a node that had the same pid. It is empty if the process is blocked in a way
	// that hides it.
	ID   string `json:"id"`
	UID  uint32 `json:"uid"`  // effective
	GID  uint32 `json:"gid"`  // effective
	User string `json:"user"` // the name of UID on Node, or the number
	// Job and Task are set for the processes of a task that Node runs.
	Job   string  `json:"job"`
	Task  *uint32 `json:"task"`
	State string  `json:"state"` // a letter, as in ps(1)
	// CPU is the percentage of one core that the process has used over its whole life, as in ps(1). For a current rate,
	// divide the growth of CPUMs between two readings by that of AgeMs.
	CPU      float64   `json:"cpu"`
	CPUMs    int64     `json:"cpu-ms"`
	AgeMs    int64     `json:"age-ms"`
	RSSBytes int64     `json:"rss"`
	Threads  int       `json:"threads"`
	Started  time.Time `json:"started,omitzero"`
	Name     string    `json:"name"`
	// Command is the arguments with spaces between them, or Name in brackets if there are none or they cannot be read.
	Command string `json:"command"`
	// Program is set for the processes of a program in the task's before or sidecars.
	Program string `json:"program,omitempty"`
}

// A Ref names one process, and never a later one with the same pid.
type Ref struct {
	Node string
	PID  int
	ID   string
}

// Ref returns the reference to p.
func (p *Process) Ref() Ref { return Ref{p.Node, p.PID, p.ID} }

// Header is the first line of ps.
const Header = "NODE PID USER JOB TASK STATE CPU RSS STARTED COMMAND\n"

// AppendLine appends p as a line below [Header]. Only the last field can contain spaces.
func (p *Process) AppendLine(b []byte) []byte {
	started := "-"
	if !p.Started.IsZero() {
		started = p.Started.UTC().Format(time.RFC3339)
	}
	return fmt.Appendf(b, "%s %d %s %s %s %s %.1f %d %s %s\n", word(p.Node), p.PID, word(p.User), word(p.Job),
		p.TaskText(), word(p.State), p.CPU, p.RSSBytes, started, p.Command)
}

// TaskText returns the number of p's task, or "-". For a process of a program it is NUMBER/PROGRAM.
func (p *Process) TaskText() string {
	if p.Task == nil {
		return "-"
	}
	number := strconv.FormatUint(uint64(*p.Task), 10)
	if p.Program != "" {
		return number + "/" + word(p.Program)
	}
	return number
}

func word(text string) string { return cmp.Or(strings.ReplaceAll(text, " ", `\x20`), "-") }

// MissingPrefix starts the last line of a listing for which some nodes did not answer. Their names follow.
const MissingPrefix = "# no answer from: "

// Escape makes text that a process chose safe for one line of a terminal. Characters that are not printable, and bytes
// that are not UTF-8, become escapes as in Go: \n, \x1b, \u202e.
func Escape(text string) string {
	if !strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' }) {
		return text
	}
	var b strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		if strconv.IsPrint(r) && (r != utf8.RuneError || size > 1) {
			b.WriteString(text[:size])
		} else {
			quoted := strconv.Quote(text[:size])
			b.WriteString(quoted[1 : len(quoted)-1])
		}
		text = text[size:]
	}
	return b.String()
}

// Status is a [Process] with the facts that ps leaves out.
type Status struct {
	Process
	RealUID, RealGID uint32
	ProcessGroup     int
	Session          int
	Nice             int
	// Blocked says that the kernel did not give some of the facts in time, because the process holds a lock on them.
	Blocked bool
	Usage   Usage
}

// Usage is what a process has used since it started, and the memory that it uses now.
type Usage struct {
	UserMs, SystemMs                       int64
	VirtualBytes, PeakRSSBytes, SwapBytes  int64
	MinorFaults, MajorFaults               int64
	VoluntarySwitches, InvoluntarySwitches int64 // of the first thread
	IO                                     *IO   // nil if the caller may not see it
}

// IO counts the bytes that a process has passed to system calls, and those that went to and from block devices.
type IO struct{ ReadBytes, WrittenBytes, DiskReadBytes, DiskWrittenBytes int64 }

// A File is a file of a process whose content is made on its node.
type File string

// The files.
const (
	Cmdline     File = "cmdline"
	Environ     File = "environ"
	Descriptors File = "fd"
	Stack       File = "stack"
)
