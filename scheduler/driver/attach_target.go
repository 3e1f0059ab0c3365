package driver

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"missingos/scheduler/driver/tools"
)

// wrappers are programs that run others, or that a script waits in. They are rarely the one to debug.
var wrappers = strings.Fields("sh ash bash dash ksh zsh busybox dumb-init tini flock time timeout xargs sleep tee cat")

// A debuggee is a process of a task.
type debuggee struct {
	pid           int // on the host
	name, program string
	start         int64
}

func (d debuggee) String() string { return fmt.Sprintf("%d %q", d.pid, d.name) }

// debuggees lists the task's live processes, oldest first. It leaves out those that the shim is still starting,
// and debuggers.
func (p *Process) debuggees() (all []debuggee) {
	ours, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", p.shim.PID))
	for _, pid := range p.pids() {
		if p.Group.V2 == "" && isDebugger(pid) { // without a cgroup, pids has all descendants of the shim
			continue
		}
		program, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
		if program == tools.Program {
			continue
		}
		if program != ours && (err == nil || statusField(pid, "Threads") > "1") { // a main thread may end first
			all = append(all, debuggee{pid, statusField(pid, "Name"), path.Base(program), startTime(pid)})
		}
	}
	slices.SortFunc(all, func(a, b debuggee) int { return cmp.Or(cmp.Compare(a.start, b.start), a.pid-b.pid) })
	return all
}

func isDebugger(pid int) bool {
	env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	return slices.Contains(strings.Split(string(env), "\x00"), debuggerVariable)
}

// chooseDebuggee returns the first process with the wanted pid or name, or by default the first that is no wrapper.
func chooseDebuggee(all []debuggee, wanted string) (debuggee, error) {
	i := slices.IndexFunc(all, func(d debuggee) bool {
		if wanted == "" {
			return !slices.Contains(wrappers, d.program)
		}
		return wanted == d.name || wanted == d.program || wanted == strconv.Itoa(d.pid)
	})
	switch {
	case len(all) == 0:
		return debuggee{}, errors.New("it has no process left")
	case i < 0 && wanted != "":
		return debuggee{}, fmt.Errorf("it has no process %.80q, only %s", wanted, listDebuggees(all))
	}
	return all[max(i, 0)], nil
}

func listDebuggees(all []debuggee) string {
	const most = 8
	var words []string
	for _, d := range all[:min(len(all), most)] {
		words = append(words, d.String())
	}
	if len(all) > most {
		words = append(words, fmt.Sprintf("and %d more", len(all)-most))
	}
	return strings.Join(words, ", ")
}

// statusField reads a line of /proc/PID/status, for a process or a thread. It is empty if that is gone.
func statusField(pid int, name string) string {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut("\n"+string(status), "\n"+name+":\t")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

// pidInSandbox is the pid of a process as the shim and debuggers see it, or 0 if it is gone. A container can have a
// namespace of its own below theirs.
func (p *Process) pidInSandbox(pid int) int {
	level, pids := strings.Count(statusField(p.shim.PID, "NSpid"), "\t"), strings.Fields(statusField(pid, "NSpid"))
	if level >= len(pids) {
		return 0
	}
	inner, _ := strconv.Atoi(pids[level])
	return inner
}
