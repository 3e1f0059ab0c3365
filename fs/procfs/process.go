package procfs

import (
	"context"
	"strconv"
	"time"

	"missingos/fs/synth"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/proc"
)

// An entry is what the directory of a process needs to know of it.
type entry struct {
	name, id string
	pid      int
	uid, gid uint32
	started  time.Time
}

func entryOf(p *proc.Process) entry {
	return entry{strconv.Itoa(p.PID), p.ID, p.PID, p.UID, p.GID, p.Started}
}

// processKey includes the id, so the kernel takes a later process with the same pid for another directory.
func (d *nodeDir) processKey(e entry) string { return d.Key() + "/" + e.name + "@" + e.id }

// A processDir is the directory of one process.
type processDir struct {
	synth.Dir
	cluster Cluster
	ref     proc.Ref
	key     string
	path    string // what errors call it
	attr    synth.Attr
}

func (d *nodeDir) process(e entry) *processDir {
	p := &processDir{
		cluster: d.root.cluster, ref: proc.Ref{Node: d.name, PID: e.pid, ID: e.id}, key: d.processKey(e),
		path: d.Key() + "/" + e.name, attr: synth.Attr{UID: e.uid, GID: e.gid, ModTime: e.started},
	}
	p.Dir = synth.Static(p.key,
		p.summary("status", statusPairs, synth.StatusText), p.summary("status.json", statusPairs, synth.StatusJSON),
		p.summary("usage", usagePairs, synth.StatusText), p.summary("usage.json", usagePairs, synth.StatusJSON),
		p.content(proc.Cmdline, 0o444), p.content(proc.Environ, 0o400), p.content(proc.Descriptors, 0o400),
		p.content(proc.Stack, 0o400), p.file("ctl", 0o666, p.openCtl),
	)
	return p
}

func (p *processDir) Attr(context.Context) (synth.Attr, error) {
	a := p.attr
	a.IsDir, a.Mode = true, dirMode
	return a, nil
}

func (p *processDir) summary(
	name string, pairs func(*proc.Status) []synth.Pair, format func([]synth.Pair) []byte,
) synth.Named {
	return p.snapshot(name, 0o444, func(ctx context.Context) ([]byte, error) {
		s, err := p.cluster.Status(ctx, p.ref)
		return format(pairs(&s)), err
	})
}

func (p *processDir) content(f proc.File, mode uint32) synth.Named {
	return p.snapshot(string(f), mode, func(ctx context.Context) ([]byte, error) {
		return p.cluster.Read(ctx, p.ref, f)
	})
}

// openCtl sends signals for the opener. If it acted for the writer, a user could have a set-user-ID program write a
// command to an inherited descriptor.
func (p *processDir) openCtl(ctx context.Context, opener dc.Principal, flags uint32) (synth.Handle, error) {
	signal := func(ctx context.Context, args []string) error {
		if len(args) != 1 {
			return dc.Errorf(dc.Invalid, "", "", "the command takes one signal")
		}
		number, ok := jobspec.ParseSignal(args[0])
		if !ok && args[0] != "0" {
			return dc.Errorf(dc.Invalid, "", "", "%.64q is not a signal such as TERM, SIGKILL or 15", args[0])
		}
		return p.cluster.Signal(dc.WithPrincipal(ctx, opener), p.ref, number)
	}
	return synth.Ctl(p.key+"/ctl", synth.CtlSpec{
		Path: p.path + "/ctl", Commands: []synth.Command{{Name: "signal", Usage: "NAME|NUMBER", Do: signal}},
	}).Open(ctx, flags)
}

func statusPairs(s *proc.Status) []synth.Pair {
	var job, task any
	if s.Task != nil {
		job, task = s.Job, *s.Task
	}
	pairs := []synth.Pair{
		{Key: "node", Value: s.Node},
		{Key: "pid", Value: s.PID},
		{Key: "ppid", Value: s.PPID},
		{Key: "id", Value: s.ID},
		{Key: "name", Value: s.Name},
		{Key: "state", Value: s.State},
		{Key: "blocked", Value: s.Blocked},
		{Key: "user", Value: s.User},
		{Key: "uid", Value: s.UID},
		{Key: "gid", Value: s.GID},
		{Key: "real-uid", Value: s.RealUID},
		{Key: "real-gid", Value: s.RealGID},
		{Key: "job", Value: job},
		{Key: "task", Value: task},
		{Key: "process-group", Value: s.ProcessGroup},
		{Key: "session", Value: s.Session},
		{Key: "nice", Value: s.Nice},
		{Key: "threads", Value: s.Threads},
		{Key: "started", Value: s.Started},
		{Key: "command", Value: s.Command},
	}
	if s.Program != "" {
		pairs = append(pairs, synth.Pair{Key: "program", Value: s.Program})
	}
	return pairs
}

func usagePairs(s *proc.Status) []synth.Pair {
	u := &s.Usage
	pairs := []synth.Pair{
		{Key: "cpu", Value: s.CPU},
		{Key: "cpu-ms", Value: s.CPUMs},
		{Key: "user-ms", Value: u.UserMs},
		{Key: "system-ms", Value: u.SystemMs},
		{Key: "age-ms", Value: s.AgeMs},
		{Key: "rss", Value: s.RSSBytes},
		{Key: "rss-peak", Value: u.PeakRSSBytes},
		{Key: "virtual", Value: u.VirtualBytes},
		{Key: "swap", Value: u.SwapBytes},
		{Key: "minor-faults", Value: u.MinorFaults},
		{Key: "major-faults", Value: u.MajorFaults},
		{Key: "voluntary-switches", Value: u.VoluntarySwitches},
		{Key: "involuntary-switches", Value: u.InvoluntarySwitches},
	}
	if u.IO == nil {
		return pairs
	}
	return append(pairs,
		synth.Pair{Key: "read-bytes", Value: u.IO.ReadBytes},
		synth.Pair{Key: "written-bytes", Value: u.IO.WrittenBytes},
		synth.Pair{Key: "disk-read-bytes", Value: u.IO.DiskReadBytes},
		synth.Pair{Key: "disk-written-bytes", Value: u.IO.DiskWrittenBytes},
	)
}
