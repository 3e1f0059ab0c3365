package driver

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/work"
)

// oomFile, in a task's directory, records that the kernel has killed a process of it. The cgroup's counter is lost
// when systemd restarts the daemon (see ReleaseControllers).
const oomFile = "oom"

// oomInterval is how often the machine's count of OOM kills is read.
const oomInterval = time.Second

// An oomState records the first OOM kill in a task.
type oomState struct {
	once   sync.Once
	killed chan struct{}
}

// OutOfMemory is closed once the kernel has killed a process of the task for lack of memory. That is known before the
// task is Done.
func (p *Process) OutOfMemory() <-chan struct{} { return p.oom.killed }

// watchMemory finds OOM kills in running tasks until the driver is closed. It reads their cgroups only after the
// machine has had one (docs/design/jobs.md#out-of-memory).
func (d *Driver) watchMemory() {
	ticker := time.NewTicker(oomInterval)
	defer ticker.Stop()
	var last, beforeLast string // the kernel counts a kill for the machine first, so each change is followed up twice
	for {
		select {
		case <-d.closing:
			return
		case <-ticker.C:
		}
		d.mu.Lock()
		idle := len(d.live) == 0
		d.mu.Unlock()
		if idle {
			continue
		}
		count := machineOOMKills()
		if count == "" || count != beforeLast {
			for _, p := range d.processes() {
				p.checkMemory()
			}
		}
		last, beforeLast = count, last
	}
}

// machineOOMKills returns the digits of the count, or "" if the kernel keeps none.
func machineOOMKills() string {
	text, _ := os.ReadFile("/proc/vmstat")
	_, rest, _ := bytes.Cut(text, []byte("\noom_kill "))
	digits, _, _ := bytes.Cut(rest, []byte("\n"))
	return string(digits)
}

// checkMemory records an OOM kill, and stops the task if that fails it.
func (p *Process) checkMemory() {
	if p.Task() == nil || p.ranOutOfMemory() {
		return
	}
	if unix.Access(p.path(oomFile), unix.F_OK) != nil && !p.Group.oom() || !p.touch() {
		return
	}
	p.oom.once.Do(func() {
		_ = os.WriteFile(p.path(oomFile), nil, 0o600) // on a full disk the cgroup's counter has to do
		close(p.oom.killed)
		if p.Task().Spec.FailsOnOOM() {
			p.Order(shim.Order{Fail: p.oomReason("it")})
		}
	})
}

// recordOOMKills runs without a daemon, just before the counters of a node's tasks are lost. It lifts each limit of v2
// first, as turning the controller off will, so that no kill follows the reading.
func recordOOMKills(nodeDir string) {
	entries, _ := os.ReadDir(filepath.Join(nodeDir, tasksDir))
	for _, e := range entries {
		dir := filepath.Join(nodeDir, tasksDir, e.Name())
		var r record
		// A task without an identity has passed its cgroup on to another.
		if unix.Access(filepath.Join(dir, identityFile), unix.F_OK) != nil ||
			readJSON(filepath.Join(dir, shim.BriefFile), &r) != nil {
			continue
		}
		_ = set(r.Group.V2, "memory.max", "max") // the task may have ended
		if r.Group.oom() {
			_ = os.WriteFile(filepath.Join(dir, oomFile), nil, 0o600)
		}
	}
}

func (p *Process) ranOutOfMemory() bool { return chans.Closed(p.oom.killed) }

func (p *Process) oomReason(subject string) string {
	limit := p.Task().Spec.MemoryLimit()
	if limit == jobspec.NoLimit {
		return subject + " " + work.RanOutOfMemory + ": its node had none left"
	}
	return subject + " " + work.RanOutOfMemory + ": its limit is " + work.Memory.Format(limit)
}

// OOMNote describes the OOM kill of a task that goes on or has succeeded. It is empty if there was none.
func (p *Process) OOMNote() string {
	if !p.ranOutOfMemory() {
		return ""
	}
	return p.oomReason("a process was killed because the task")
}

// addOOMToExit makes the exit of a task that has ended say that it had an OOM kill.
func (p *Process) addOOMToExit() {
	e := p.exit
	if p.checkMemory(); !p.ranOutOfMemory() || e.OutOfMemory {
		return
	}
	switch reason := p.oomReason("it"); {
	case p.Task().Spec.FailsOnOOM() && e.Cause == shim.Failed && strings.HasSuffix(e.Reason, ": "+reason):
		e.Code = 128 + int(unix.SIGKILL) // the shim has named a program of before
	case p.Task().Spec.FailsOnOOM() && (e.Cause == shim.Itself || e.Reason == reason):
		// The status of the first process would depend on whether the stop signal came in time.
		e.Code, e.Cause, e.Reason = 128+int(unix.SIGKILL), shim.Failed, reason
	case e.Code != 0 && (e.Cause == shim.Itself || e.Code == shim.CannotStart):
		e.Cause, e.Reason = shim.Failed, p.failedProgram()+reason
	default:
		e.Reason = JoinNotes(e.Reason, p.OOMNote())
	}
	e.OutOfMemory = true
	_ = writeJSON(p.path(shim.ExitFile), e)
}
