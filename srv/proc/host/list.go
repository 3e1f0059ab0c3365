package host

import (
	"bytes"
	"context"
	"errors"
	"math"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/moby/sys/user"
	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/proc"
)

const (
	// MaxCommandBytes is how much of a command line a listing shows.
	MaxCommandBytes = 4096
	// MaxListCommandBytes is how much of all command lines a node lists before it cuts each to shortCommandBytes.
	MaxListCommandBytes = 2 << 20
	shortCommandBytes   = 64
	// overtakeAfter is how long a listing waits for one process before it also starts on the next.
	overtakeAfter = 5 * time.Millisecond
	// maxListReaders bounds the processes that one listing reads at the same time.
	maxListReaders = MaxStuckReads + 1
)

// List returns the processes that who may see and that match, by ascending pid. They have no Node.
func (h *Host) List(ctx context.Context, who dc.Principal, matches func(*proc.Process) bool) ([]proc.Process, error) {
	c, err := h.caller(who)
	if err != nil {
		return nil, err
	}
	before := h.tasks()
	all, err := h.scan(ctx, c)
	if err != nil {
		return nil, err
	}
	parents := make(map[int]int, len(all))
	for i := range all {
		parents[all[i].PID] = all[i].PPID
	}
	tasks := steadyShims(before, h.tasks())
	var list []proc.Process
	for i := range all {
		if err := ctx.Err(); err != nil { // matches can be slow
			return nil, err
		}
		p := &all[i]
		t := tasks.find(p.PPID, func(pid int) int { return parents[pid] })
		if setTask(&p.Process, t); p.visible && c.seesTask(t) && matches(&p.Process) {
			list = append(list, p.Process)
		}
	}
	return list, nil
}

// A scanned is one process of a scan. Of one that is not visible, only the parent may be known.
type scanned struct {
	proc.Process
	visible bool
	err     error
}

// scan reads all processes one after the other, and adds a reader whenever a read takes long.
func (h *Host) scan(ctx context.Context, c caller) ([]scanned, error) {
	m, err := h.machine()
	if err != nil {
		return nil, err
	}
	pids, err := numbers(unix.AT_FDCWD, h.root)
	if err != nil {
		return nil, err
	}
	all := make([]scanned, len(pids))
	var next, commandBytes atomic.Int64
	finished := make(chan struct{}, maxListReaders)
	reader := func() {
		for i := next.Add(1) - 1; i < int64(len(pids)) && ctx.Err() == nil; i = next.Add(1) - 1 {
			limit := MaxCommandBytes
			if commandBytes.Load() > MaxListCommandBytes {
				limit = shortCommandBytes
			}
			all[i] = h.scanOne(ctx, c, m, pids[i], limit)
			commandBytes.Add(int64(len(all[i].Command)))
		}
		finished <- struct{}{}
	}
	tick := time.NewTicker(overtakeAfter)
	defer tick.Stop()
	go reader()
	for readers, seen := 1, int64(0); readers > 0; {
		select {
		case <-finished:
			readers--
		case <-tick.C:
			now := next.Load()
			if now == seen && now < int64(len(pids)) && readers < maxListReaders {
				readers++
				go reader()
			}
			seen = now
		}
	}
	for i := range all {
		// A process that has ended, or that hidepid hides from the daemon, is left out.
		if err := all[i].err; err != nil && !gone(err) && !errors.Is(err, unix.EACCES) && !errors.Is(err, unix.EPERM) {
			return nil, err
		}
	}
	return all, ctx.Err()
}

func (h *Host) scanOne(ctx context.Context, c caller, m *machine, pid, commandLimit int) scanned {
	p, err := h.open(pid)
	if err != nil {
		return scanned{err: err}
	}
	defer p.close()
	if c.hidden && h.checkInspect(ctx, c, p) != nil {
		return scanned{Process: proc.Process{PID: pid, PPID: p.status.ppid}}
	}
	s, err := h.describe(ctx, m, p, commandLimit)
	return scanned{s.Process, err == nil, err}
}

// machine is what the descriptions of all processes need.
type machine struct {
	booted time.Time
	users  map[uint32]string
}

func (h *Host) machine() (*machine, error) {
	fs, err := procfs.NewFS(h.root)
	if err != nil {
		return nil, err
	}
	s, err := fs.Stat()
	if err != nil {
		return nil, err
	}
	m := &machine{booted: time.Unix(int64(s.BootTime), 0).UTC(), users: map[uint32]string{}}
	// Only the file is read, because a directory service could keep the answer waiting. Other users appear as numbers.
	users, _ := user.ParsePasswdFile("/etc/passwd")
	for _, u := range users {
		if uid := uint32(u.Uid); m.users[uid] == "" {
			m.users[uid] = proc.Escape(u.Name)
		}
	}
	return m, nil
}

// describe reads all that everybody may know of a process, except for its task.
func (h *Host) describe(ctx context.Context, m *machine, p *process, commandLimit int) (proc.Status, error) {
	s := fromStatus(p.pid, &p.status)
	if s.User = m.users[s.UID]; s.User == "" {
		s.User = strconv.FormatUint(uint64(s.UID), 10)
	}
	switch st, err := p.readStat(ctx); {
	case err == nil:
		s.ID = h.id(p, st)
		addStat(&s, st, m.booted)
	case !errors.Is(err, errStuck):
		return s, err
	case p.inode != 0:
		s.ID = h.id(p, stat{})
		fallthrough
	default:
		s.Blocked = true
		return s, nil
	}
	if p.status.virtual == 0 { // a kernel thread or a zombie
		return s, nil
	}
	args, err := guarded(ctx, p, "cmdline", stuckAfter, func() ([]byte, error) {
		return p.read("cmdline", commandLimit)
	})
	if s.Blocked = errors.Is(err, errStuck); s.Blocked {
		return s, nil
	}
	if args = bytes.Trim(args, "\x00 "); len(args) > 0 {
		s.Command = proc.Escape(strings.ReplaceAll(string(args), "\x00", " "))
	}
	return s, err
}

func fromStatus(pid int, s *status) proc.Status {
	name := proc.Escape(s.name)
	return proc.Status{
		Process: proc.Process{
			PID: pid, PPID: s.ppid, UID: s.uids[effectiveID], GID: s.gids[effectiveID], State: s.state, RSSBytes: s.rss,
			Threads: s.threads, Name: name, Command: "[" + name + "]",
		},
		RealUID: s.uids[realID], RealGID: s.gids[realID],
		Usage: proc.Usage{
			VirtualBytes: s.virtual, PeakRSSBytes: s.peakRSS, SwapBytes: s.swap,
			VoluntarySwitches: s.voluntary, InvoluntarySwitches: s.involuntary,
		},
	}
}

func addStat(s *proc.Status, st stat, booted time.Time) {
	var uptime unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &uptime) // cannot fail
	s.Started = booted.Add(time.Duration(st.startMs) * time.Millisecond).Truncate(time.Second)
	s.CPUMs, s.AgeMs = st.userMs+st.systemMs, max(0, uptime.Nano()/1e6-st.startMs)
	s.CPU = math.Round(1000*float64(s.CPUMs)/float64(max(s.AgeMs, tickMs))) / 10
	s.ProcessGroup, s.Session, s.Nice = st.group, st.session, st.nice
	s.Usage.UserMs, s.Usage.SystemMs = st.userMs, st.systemMs
	s.Usage.MinorFaults, s.Usage.MajorFaults = st.minorFaults, st.majorFaults
}

func setTask(p *proc.Process, t *Task) {
	if t == nil {
		return
	}
	p.Job, p.Task = t.Job, new(t.Number)
	if t.Programs != nil {
		p.Program = t.Programs.ProgramOf(p.PID)
	}
}
