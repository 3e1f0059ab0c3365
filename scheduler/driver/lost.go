package driver

import (
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/mounttable"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/work"
)

const (
	shimKilled     = "its shim was killed, and the task with it"
	strandedReason = "it has no sandbox, and had a file or directory open in /dc when its node's daemon ended"
)

// A Tracker follows the tasks of one shim, and refuses the changes of one whose lease has ended.
type Tracker interface {
	SetAttempt(*work.Attempt) // nil: the last has ended
	SetLease(deadline time.Duration)
}

// Kill ends an attempt for which Config.Lost gives a reason. It does not wait for the task.
func (d *Driver) Kill(a *work.Attempt) {
	if p := d.process(a.Name()); p != nil {
		p.Abort()
	}
}

// meetSurvivors does for the tasks of the last daemon what cannot wait for their adoption, which follows the mount.
func (d *Driver) meetSurvivors() {
	var kept []*Process
	names, _ := d.Attempts()
	for _, name := range names {
		p := d.newProcess(name)
		if !p.findShim() {
			continue
		}
		d.metSurvivors = true
		switch {
		case p.load() != nil:
		case p.lost() != "":
			p.killLost()
		case !p.Sandbox && p.outlivesLease():
			p.loadLease()
			kept = append(kept, p)
		}
		p.pidfd.Close()
	}
	d.unadopted.Store(&kept)
}

// killLost must come before the node's first new lock, which ends the session that has the task's. A process with
// SIGKILL pending runs no further instruction, so this does not wait for the task's end, which may need its /dc.
func (p *Process) killLost() {
	p.driver.cfg.Log.Warn("a task cannot be taken over and is killed", "task", p.name, "err", p.lost())
	_ = set(p.Group.V2, "cgroup.kill", 1) // since Linux 5.14
	shim.KillAll(p.pids)
	p.killShim()
}

// AnyHostTask tells whether a task without a sandbox runs.
func (d *Driver) AnyHostTask() bool { return d.unsandboxed.Load() > 0 }

// HostAttempt is the attempt of [Driver.HostTask], also for a thread of another user, or nil.
func (d *Driver) HostAttempt(pid uint32) *work.Attempt {
	if p := taskOfThread(pid, d.hostTasks(func(*Task) bool { return true }), true); p != nil {
		return p.Task().Attempt
	}
	return nil
}

// track tells the shim's tracker that it is this task's turn.
func (p *Process) track() {
	if p.tracker != nil {
		p.tracker.SetAttempt(p.Task().Attempt)
	} else if tree, ok := p.tree.(Tracker); ok {
		p.tracker = tree
	} else if host := p.driver.cfg.Host; p.conn != nil && !p.Sandbox && host != nil {
		p.tracker = host(p.Task())
	}
}

// lost says why the task must count as lost, or "".
func (p *Process) lost() string {
	if p.driver.cfg.Lost == nil || p.Task() == nil {
		return ""
	}
	return p.driver.cfg.Lost(p.Task().Attempt)
}

// withLoss overrules an exit that may be the effect of a loss, or a success that rests on lost writes.
func (p *Process) withLoss(exit shim.Exit) shim.Exit {
	explained := exit.Cause == shim.Ordered || exit.Cause == shim.Lost && exit.Reason != shimKilled && exit.Reason != ""
	if reason := p.lost(); reason != "" && !explained {
		exit.Cause, exit.Reason = shim.Lost, reason
		if name, _, _ := strings.Cut(reason, ": "); unix.SignalNum(name) != 0 {
			exit.Cause, exit.Code = shim.Failed, 128+int(unix.SignalNum(name))
		}
	}
	return exit
}

// noteLeaseLocked gives the tracker the deadline that the shim has after o.
func (p *Process) noteLeaseLocked(o shim.Order) {
	was := p.deadline
	if p.deadline = max(p.deadline, o.Deadline); o.Curtail > 0 && (p.deadline == 0 || o.Curtail < p.deadline) {
		p.deadline = o.Curtail
	}
	if was < 0 { // see Retire
		p.deadline = was
	} else if p.deadline != was {
		p.saveLease(p.deadline)
	}
	if p.tracker != nil {
		p.tracker.SetLease(p.deadline)
	}
}

// holdsDeadMount tells whether a task without a sandbox has a descriptor, a mapping or its working directory on the
// mount of an earlier daemon.
func (p *Process) holdsDeadMount() bool {
	mounts, _ := mounttable.Read()
	attached := map[uint64]bool{}
	for _, m := range mounts {
		attached[uint64(m.ID)] = true
	}
	for _, pid := range p.pids() {
		dir := "/proc/" + strconv.Itoa(pid)
		links, _ := filepath.Glob(dir + "/fd/*")
		mapped, _ := filepath.Glob(dir + "/map_files/*")
		for _, link := range slices.Concat(links, mapped, []string{dir + "/cwd", dir + "/exe"}) {
			// Mounts that are attached are not asked: one of them is this daemon's own, and others may hang.
			var st unix.Statx_t
			err := unix.Statx(unix.AT_FDCWD, link, unix.AT_STATX_DONT_SYNC, unix.STATX_MNT_ID, &st)
			if err == nil && st.Mask&unix.STATX_MNT_ID != 0 && !attached[st.Mnt_id] {
				err = unix.Statfs(link, new(unix.Statfs_t))
			}
			if err == unix.ENOTCONN || err == unix.ECONNABORTED {
				return true
			}
		}
	}
	return false
}
