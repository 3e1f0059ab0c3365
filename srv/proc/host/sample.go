package host

import (
	"bytes"
	"context"
	"strconv"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/proc"
)

// A Sample is what the threads of a process are doing, and which files it has open.
type Sample struct {
	PID, InnerPID   int // InnerPID is its pid in its own namespace
	UID             uint32
	Name, Program   string // Program is the path of its executable
	Network         string // the same for all processes that share a loopback interface, and for no others
	Ignored, Caught uint64 // signals: bit 0 is signal 1
	Children        []int
	Threads         []Thread
	Files           map[int]OpenFile // by descriptor
}

// A Thread is one thread of a [Sample].
type Thread struct {
	ID       int
	Switches int64 // grows whenever it has run
	Call     Call
	Function string // of the kernel, in which it sleeps; empty if unknown
	// Suspended says that it may be frozen or stopped. Call is then its last one, which may have succeeded.
	Suspended bool
}

// An OpenFile is a descriptor of a [Sample].
type OpenFile struct {
	Target string // of the link in /proc/PID/fd
	Inode  uint64 // 0 before Linux 5.14, except for a socket
	Flags  uint64 // of open(2); 0 for a socket

	watched []int // by an epoll instance
}

// IsPipe tells whether f is a pipe without a name.
func (f OpenFile) IsPipe() bool { return strings.HasPrefix(f.Target, "pipe:") }

// IsSocket tells whether f is a socket.
func (f OpenFile) IsSocket() bool { return strings.HasPrefix(f.Target, "socket:") }

// Sample reads a process that who may inspect, without stopping or waking it.
func (h *Host) Sample(ctx context.Context, who dc.Principal, pid int) (_ *Sample, err error) {
	defer func() { err = explain(err) }()
	c, p, err := h.find(ctx, who, proc.Ref{PID: pid})
	if err != nil {
		return nil, err
	}
	defer p.close()
	return inspect(ctx, h, c, p, "syscall", fileTimeout, func() (*Sample, error) { return p.sample(h.boot) })
}

func (p *process) sample(boot string) (*Sample, error) {
	s := &Sample{
		PID: p.pid, InnerPID: p.status.innerPID, UID: p.status.uids[realID], Name: p.status.name,
		Ignored: p.status.ignored, Caught: p.status.caught, Files: map[int]OpenFile{},
	}
	s.Program, _ = p.link("exe")
	network, _ := p.link("ns/net")
	s.Network = boot + network
	fds, err := numbers(p.dir, "fd")
	if err != nil {
		return nil, err
	}
	for _, fd := range fds {
		s.Files[fd] = p.openFile(strconv.Itoa(fd))
	}
	threads, err := numbers(p.dir, "task")
	for _, id := range threads {
		s.Threads = append(s.Threads, p.thread(id, s.Files))
		children, _ := p.read("task/"+strconv.Itoa(id)+"/children", MaxFileBytes)
		for child := range bytes.FieldsSeq(children) {
			s.Children = append(s.Children, int(number(child)))
		}
	}
	return s, err
}

func (p *process) openFile(fd string) OpenFile {
	target, _ := p.link("fd/" + fd)
	if inode, ok := strings.CutPrefix(target, "socket:["); ok {
		return OpenFile{Target: target, Inode: uint64(number([]byte(strings.TrimSuffix(inode, "]"))))}
	}
	info, _ := p.read("fdinfo/"+fd, MaxFileBytes)
	f := parseFileInfo(info)
	f.Target = target
	return f
}

// parseFileInfo reads proc_pid_fdinfo(5). Package procfs leaves out the descriptors of an epoll instance.
func parseFileInfo(info []byte) (f OpenFile) {
	for line := range bytes.Lines(info) {
		key, value, _ := bytes.Cut(line, []byte(":"))
		switch value = bytes.TrimSpace(value); string(key) {
		case "flags":
			f.Flags, _ = strconv.ParseUint(string(value), 8, 64)
		case "ino":
			f.Inode, _ = strconv.ParseUint(string(value), 10, 64)
		case "tfd":
			f.watched = append(f.watched, int(number(value)))
		}
	}
	return f
}

func (p *process) thread(id int, files map[int]OpenFile) Thread {
	dir := "task/" + strconv.Itoa(id)
	text, _ := p.read(dir+"/status", maxStatusBytes)
	status, err := parseStatus(text)
	t := Thread{ID: id, Switches: status.voluntary + status.involuntary}
	if err != nil || status.state == "R" {
		return t
	}
	text, _ = p.read(dir+"/wchan", 512)
	switch function, _, _ := strings.Cut(string(text), "."); function { // without the compiler's suffixes
	case "", "0", "get_signal", "do_freezer_trap", "do_signal_stop", "ptrace_stop":
		t.Suspended = true
	default:
		t.Function = function
	}
	text, _ = p.read(dir+"/syscall", 512)
	t.Call = decoder{memory: p.memory, files: files, function: t.Function}.decode(string(text))
	return t
}
