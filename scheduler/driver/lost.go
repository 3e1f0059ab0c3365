package driver

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/work"
)

const (
	shimKilled     = "its shim was killed, and the task with it"
	strandedReason = "it has no sandbox, and had a file or directory open in /dc when its node's daemon ended"
)

// An attemptTree is a [Tree] that refuses the changes of a task whose lease has ended.
type attemptTree interface {
	SetAttempt(*work.Attempt)
	SetLease(deadline time.Duration)
}

// Kill ends an attempt for which Config.Lost gives a reason. It does not wait for the task.
func (d *Driver) Kill(a *work.Attempt) {
	if p := d.process(a.Name()); p != nil {
		p.Abort()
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
	}
	return exit
}

// noteLeaseLocked gives the tree the deadline that the shim has after o.
func (p *Process) noteLeaseLocked(o shim.Order) {
	if p.deadline = max(p.deadline, o.Deadline); o.Curtail > 0 && (p.deadline == 0 || o.Curtail < p.deadline) {
		p.deadline = o.Curtail
	}
	if tree, ok := p.tree.(attemptTree); ok {
		tree.SetLease(p.deadline)
	}
}

// holdsDeadMount tells whether a task without a sandbox has a descriptor or its working directory on the mount of an
// earlier daemon.
func (p *Process) holdsDeadMount() bool {
	mounts, _ := os.ReadFile("/proc/self/mountinfo")
	attached := map[uint64]bool{}
	for line := range strings.Lines(string(mounts)) {
		word, _, _ := strings.Cut(line, " ")
		id, _ := strconv.ParseUint(word, 10, 64)
		attached[id] = true
	}
	for _, pid := range p.pids() {
		dir := "/proc/" + strconv.Itoa(pid)
		links, _ := filepath.Glob(dir + "/fd/*")
		for _, link := range append(links, dir+"/cwd") {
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
