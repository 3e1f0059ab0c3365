package driver

import (
	"context"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/inspect"
	"missingos/scheduler/driver/session"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dc/work"
)

// The limits of a debugger, which do not count against its task's.
const (
	debuggerMemoryMiB = 4096
	debuggerPids      = 1024
	debuggerMilliCPU  = 1000
)

// maxDebuggers is per node. It bounds what debuggers use beyond the scheduler's reservations.
const maxDebuggers = 4

const (
	pidWord          = "{pid}" // in a debugger's arguments, the pid of the process to debug
	debuggerVariable = "DC_DEBUGGER=1"

	// gdbIgnoresStops hides the stopper's signals. The pipe discards the table that the command prints.
	gdbIgnoresStops = "pipe handle SIGSTOP SIGCONT nostop noprint nopass | cat >/dev/null"
	// delveDetaches follows the end of the input, at which Delve would ask whether to kill the process, and fail.
	delveDetaches = "exit\nn\n"
)

// debug runs the session's command as a debugger (docs/design/debug.md#attaching-a-debugger).
func (c *conversation) debug(ctx context.Context, start *session.Start) error {
	p := c.task
	defer p.driver.debuggers.Add(-1)
	if p.driver.debuggers.Add(1) > maxDebuggers {
		return p.sessionError(dc.Busy, "its node has reached the limit of %d debuggers", maxDebuggers)
	}
	all := p.debuggees()
	if start.Program != "" || start.Process == "" {
		program, err := p.chooseProgram(start.Program)
		if err != nil {
			return err
		}
		all = slices.DeleteFunc(all, func(d debuggee) bool { return p.ProgramOf(d.pid) != program })
	}
	target, err := chooseDebuggee(all, start.Process)
	if err != nil {
		return p.sessionError(dc.Invalid, "%v", err)
	}
	command, stops, err := debuggerCommand(start.Command, p.briefOf(p.ProgramOf(target.pid)).Image != "")
	if err != nil {
		return p.sessionError(dc.Invalid, "%v", err)
	}
	if len(all) > 1 && start.Process == "" {
		c.notes = []string{fmt.Sprintf("attaching to %v; --process chooses among %s", target, listDebuggees(all))}
	}
	if restrictsTracing() && (p.Sandbox || p.UID != 0) {
		c.notes = append(c.notes, "Yama on the task's node may refuse the debugger; "+
			"an administrator can allow it there with: sysctl kernel.yama.ptrace_scope=0")
	}
	if path.Base(command[0]) == "dlv" {
		c.lastLines = delveDetaches
	}
	if !p.hasDebugger.CompareAndSwap(false, true) {
		return p.sessionError(dc.Busy, "another debugger is attached to it")
	}
	watchExit := p.SuspendExitWatch()
	s := &stopper{task: p, Target: p.inspectTarget(target), always: stops}
	s.Traps = inspect.FindTraps(ctx, s.Target)
	end := p.RunForDebugger(s.follow)
	c.cleanUp = sync.OnceFunc(func() {
		if p.Group.V2 == "" { // without a cgroup, end sends SIGCONT
			s.removeBreakpoints()
		}
		end()
		s.finish()
		watchExit()
		p.hasDebugger.Store(false)
	})
	defer c.cleanUp()
	if stops {
		if err := awaitStop(ctx, target.pid); err != nil {
			return p.sessionError(dc.Busy, "%v does not stop: %v", target, err)
		}
	}
	return c.runBeside(ctx, target.pid, command)
}

// restrictsTracing tells whether this machine lets users attach only to processes that have agreed, or to none.
func restrictsTracing() bool { return get("/proc/sys/kernel/yama", "ptrace_scope", "") > 0 }

// debuggerCommand completes the command of gdb or Delve. stops tells whether the debugger is one of those, which
// expect to hold the process still, unlike a tracer or profiler.
func debuggerCommand(command []string, image bool) (complete []string, stops bool, err error) {
	if len(command) == 0 {
		command = []string{"gdb"}
	}
	program, args := command[:1], command[1:]
	hasPID := slices.ContainsFunc(args, func(arg string) bool { return strings.Contains(arg, pidWord) })
	switch name := path.Base(command[0]); {
	case slices.Contains(strings.Split(name, "-"), "gdb"): // also rust-gdb and gdb-multiarch
		sysroot := "/" // by default gdb would try to enter the task's mount namespace
		if image {
			sysroot = "/proc/" + pidWord + "/root"
		}
		options := []string{"-q", "-iex", "set sysroot " + sysroot, "-iex", gdbIgnoresStops}
		if image { // the task can write to the directory of gdb's start-up files
			options = append(options, "-nh")
		}
		if !hasPID {
			options = append(options, "-p", pidWord)
		}
		return slices.Concat(program, options, args), true, nil
	case hasPID:
		return command, name == "dlv", nil
	case name == "dlv":
		if len(args) > 0 && args[0] == "attach" {
			args = args[1:]
		}
		return slices.Concat(program, []string{"attach", pidWord, "--allow-non-terminal-interactive"}, args), true, nil
	}
	return nil, false, fmt.Errorf("%.80q is neither gdb nor dlv; write %s where it takes the pid", command[0], pidWord)
}

// ExecBeside runs a program of the node as a debugger is run, without input, but neither stops nor thaws the task.
// "{pid}" in an argument stands for the process pid, as the program sees it. The end of ctx hangs up.
func (p *Process) ExecBeside(ctx context.Context, pid int, command []string, emit func(*session.Output) error) error {
	if err := p.checkSessions(); err != nil {
		return err
	}
	input := make(chan *session.Input, 1)
	input <- &session.Input{Eof: true}
	c := &conversation{task: p, peer: session.Peer{Input: input, Emit: emit}, cleanUp: func() {}}
	return c.runBeside(ctx, pid, command)
}

// runBeside runs a command in new cgroups. If the daemon dies, the next one removes them as it does any stray group.
func (c *conversation) runBeside(ctx context.Context, pid int, command []string) error {
	p := c.task
	g := p.driver.group.child(fmt.Sprintf("debugger.%s.%d", p.name, leaseclock.Now()))
	then := c.cleanUp
	c.cleanUp = sync.OnceFunc(func() {
		for end := time.Now().Add(shim.HangUpGrace); !g.destroy() && time.Now().Before(end); {
			time.Sleep(stopPoll)
		}
		then()
	})
	defer c.cleanUp()
	limits := &jobspec.Spec{Pids: debuggerPids}
	limits.Need[work.CPU], limits.Need[work.Memory] = debuggerMilliCPU, debuggerMemoryMiB
	if _, err := g.create(limits); err != nil {
		return p.sessionError(dc.Internal, "the debugger's cgroup: %v", err)
	}
	var cgroups []int
	for _, dir := range g.dirs() {
		fd, err := unix.Open(dir+"/cgroup.procs", unix.O_WRONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return p.sessionError(dc.Internal, "the debugger's cgroup: %v", err)
		}
		defer unix.Close(fd)
		cgroups = append(cgroups, fd)
	}
	if c.program = p.ProgramOf(pid); p.Sandbox {
		pid = p.pidInSandbox(pid)
	}
	for _, arg := range command {
		c.order.Command = append(c.order.Command, strings.ReplaceAll(arg, pidWord, strconv.Itoa(pid)))
	}
	c.order.Debugger, c.order.Env = true, append(c.order.Env, p.debuggerEnv()...)
	return c.run(ctx, cgroups)
}

// debuggerEnv leaves out what is meant for the task's program or image, such as LD_PRELOAD and PYTHONHOME.
func (p *Process) debuggerEnv() []string {
	env := []string{"SHELL=/bin/sh", "LANG=C.UTF-8", debuggerVariable}
	if p.Sandbox { // Delve would write to the home in /etc/passwd, which is read-only
		env = append(env, "XDG_CONFIG_HOME=/tmp")
	}
	search := strings.TrimSuffix(basicPath+":"+os.Getenv("PATH"), ":")
	for _, e := range p.Env {
		switch name, value, _ := strings.Cut(e, "="); {
		case slices.Contains([]string{"USER", "DC_ROOT", "DC_JOB", "DC_TASK", "DC_NODE"}, name):
			env = append(env, e)
		case p.Runtime != nil: // an image must not choose what runs among the host's files
		case name == "PATH":
			search = value + ":" + search
		case name == "HOME", name == "DEBUGINFOD_URLS":
			env = append(env, e)
		}
	}
	return append(env, "PATH="+search)
}
