package driver

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"missingos/scheduler/driver/session"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/tests/need"
)

// Both programs append a byte to the file ticks again and again, not on their main thread.
const (
	tickerInC = `#include <fcntl.h>
#include <pthread.h>
#include <unistd.h>
void tick(int fd) { write(fd, "x", 1); }
void *loop(void *_) { for (int fd = creat("ticks", 0644);; usleep(2000)) tick(fd); }
int main() { pthread_t t; pthread_create(&t, 0, loop, 0); pthread_join(t, 0); }`
	tickerInGo = `package main
import ("os"; "time")
//go:noinline
func tick(f *os.File) { f.WriteString("x") }
func main() {
	go func() { for f, _ := os.Create("ticks"); ; time.Sleep(2 * time.Millisecond) { tick(f) } }()
	select {}
}`
	tickerScript = "echo up; until [ -e ready ]; do sleep 0.01; done; ./ticker; exit"
)

func skipUnderYama(t *testing.T) {
	if restrictsTracing() {
		t.Skip("kernel.yama.ptrace_scope is not 0")
	}
}

func buildTicker(t *testing.T, debugger string) string {
	skipUnderYama(t)
	source, text, build := "ticker.c", tickerInC, []string{"gcc", "-g", "-pthread"}
	if debugger == "dlv" {
		source, text, build = "ticker.go", tickerInGo, []string{"go", "build", "-gcflags=all=-dwarf=true"}
	}
	need.Program(t, debugger, build[0])
	cmd := exec.Command(build[0], append(build[1:], "-o", "ticker", source)...)
	cmd.Dir = t.TempDir()
	if err := os.WriteFile(cmd.Dir+"/"+source, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return cmd.Dir + "/ticker"
}

// ticker starts a task of tickerScript.
func (r *rig) ticker(t *Task, files ...string) *Process {
	p := r.begin(t, 10*patience)
	r.upOrEnded(p)
	r.check(exec.Command("install", append(files, p.path(shim.WorkDir))...).Run())
	r.check(os.WriteFile(p.path(shim.WorkDir+"/ready"), nil, 0o644))
	r.ticksOn(p)
	return p
}

func ticks(p *Process) int {
	text, _ := os.ReadFile(p.path(shim.WorkDir + "/ticks"))
	return len(text)
}

func (r *rig) ticksOn(p *Process) {
	r.Helper()
	before := ticks(p)
	r.until("ticking", func() bool {
		if r.process(p.name) == nil {
			r.Fatalf("the task has ended: %.600s", output(p))
		}
		return ticks(p) > before+3 && checkStopped(p.PID()) != nil
	})
	if slices.ContainsFunc(subgroups(r.group.V2), func(name string) bool { return strings.HasPrefix(name, "debug") }) {
		r.Error("a debugger's cgroup is left")
	}
}

func (r *rig) standsStill(p *Process) {
	r.Helper()
	r.until("frozen", func() bool {
		return get(p.Group.V2, "cgroup.events", "frozen ") == 1 ||
			r.way == bare && !slices.ContainsFunc(p.pids(), func(pid int) bool { return checkStopped(pid) != nil })
	})
}

func debugger(command ...string) *session.Start {
	start := onTerminal(command...)
	start.Debug = true
	return start
}

func TestGdbControlsAScriptsChildAndDetachesOnHangUp(t *testing.T) {
	program := buildTicker(t, "gdb")
	ways(t, everyWay, func(r *rig) {
		p := r.ticker(r.script("", tickerScript), program)
		u := r.session(p, debugger())
		u.types("bt\r", "in main () at ticker.c")
		r.session(p, debugger()).fails(dc.Busy, "another debugger")
		u.types("tbreak tick\rcontinue\r", "tick (fd=3)")
		for _, keys := range []string{"\x03", ""} {
			before := ticks(p)
			u.types("continue\r", "Continuing")
			r.until("continued", func() bool { return ticks(p) > before+3 })
			if keys != "" {
				u.types(keys, "SIGINT")
				u.types("break tick if fd == 99\r", "Breakpoint 2")
			}
		}
		u.hangUp()
		_ = u.wait()
		r.ticksOn(p)
	})
}

func TestAFrozenTaskDoesNotRunUnderGdb(t *testing.T) {
	program := buildTicker(t, "gdb")
	ways(t, everyWay, func(r *rig) {
		p := r.ticker(r.script("", tickerScript), program)
		p.Freeze(true)
		r.standsStill(p)
		before := ticks(p)
		const killed = "set breakpoint always-inserted\nbreak tick\nshell kill -9 $PPID"
		for last, status := range map[string]int32{"detach": 0, killed: 137} {
			u := r.session(p, &session.Start{Debug: true, Process: "ticker"})
			u.input <- &session.Input{Stdin: []byte("thread apply all bt\n" + last + "\n"), Eof: true}
			u.exits(status, " loop (")
			if r.standsStill(p); ticks(p) != before {
				r.Errorf("%s: %d ticks while it was frozen", last, ticks(p)-before)
			}
		}
		p.Freeze(false)
		r.ticksOn(p)
	})
}

func TestATaskFollowsItsJobWhileItIsDebugged(t *testing.T) {
	ways(t, "bare sandbox", func(r *rig) {
		p := r.up("", idleScript)
		r.session(p, debugger("absent", pidWord)).exits(shim.NotFound, "install it on the task's node")
		r.session(p, debugger("cat")).fails(dc.Invalid, "neither gdb nor dlv")
		r.session(p, &session.Start{Debug: true, Process: "1"}).fails(dc.Invalid, `no process "1"`)
		u := r.session(p, debugger("sh", "-c", "cat -n", pidWord))
		u.types("a\n", "1\ta")
		for _, frozen := range []bool{true, false, true} {
			p.Freeze(frozen)
			r.until(fmt.Sprint("stopped: ", frozen), func() bool { return (checkStopped(p.PID()) == nil) == frozen })
		}
		u.input <- &session.Input{Stdin: []byte(eofKey)}
		u.exits(0, "")
		r.standsStill(p)

		p.RunForDebugger((&stopper{task: p}).follow)
		r.check(awaitStop(r.Context(), p.PID()))
		next := r.restart(func() {})[0]
		r.standsStill(next)
		r.until("adopted", func() bool { return next.PID() != 0 })
		next.Freeze(false)
		r.until("running under the next daemon", func() bool { return checkStopped(p.PID()) != nil })
	})
}

func TestADebuggerHasTheTasksRightsAndItsOwnMemory(t *testing.T) {
	const script = `exec 2>/dev/null
		rights() { grep -E '^(Uid|Gid|Groups|CapInh|CapAmb|NoNewPrivs|Seccomp):' /proc/$1/status; cat /proc/$1/uid_map; }
		[ "$(rights $$)" = "$(rights {pid})" ] && grep -q '^CapPrm:.0000000000000[04]00' /proc/$$/status && echo same
		: <> /proc/{pid}/mem && echo traces
		ls -d /proc/1/ /proc/sys /run/dc/bundle/config.json; ls /proc/self/fd | xargs
		unshare -U true || echo confined
		dd if=/dev/zero of=/dev/null bs=80M count=1 && echo memory
		{ : > /dev/udp/127.0.0.1/$0; } && echo sockets; echo end`
	skipUnderYama(t)
	listener, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	command := []string{"bash", "-c", script, fmt.Sprint(listener.LocalAddr().(*net.UDPAddr).Port)}
	ways(t, "sandbox image", func(r *rig) {
		for _, id := range []uint32{0, 54321} {
			for sockets, task := range map[string]*Task{
				"sockets\n": r.script("memory=64M", idleScript), "": r.contained("memory=64M", idleScript),
			} {
				task.Owner = &work.Owner{Uid: id, Gid: id}
				p := r.begin(task, 5*patience)
				r.upOrEnded(p)
				u := r.session(p, &session.Start{Debug: true, Command: command})
				u.exits(0, "same\ntraces\n0 1 2 3\nconfined\nmemory\n"+sockets+"end")
			}
		}
	})
}

func TestDelveAttaches(t *testing.T) {
	program := buildTicker(t, "dlv")
	dlv, _ := exec.LookPath("dlv")
	ways(t, everyWay, func(r *rig) {
		p := r.ticker(r.script("", tickerScript), program, dlv)
		p.Freeze(true)
		u := r.session(p, &session.Start{Debug: true, Command: []string{"./dlv"}})
		u.input <- &session.Input{Stdin: []byte("goroutines"), Eof: true}
		u.exits(0, "main.main")
		r.standsStill(p)
		p.Freeze(false)
		r.ticksOn(p)
		u = r.session(p, debugger("./dlv", "attach"))
		u.types("break main.tick\r", "Breakpoint 1 set")
		u.types("continue\r", "total:1")
		u.types("continue\r", "total:2")
		u.hangUp()
		_ = u.wait()
		r.ticksOn(p)
	})
}

func TestAnImageDoesNotChooseTheDebuggerOrItsSettings(t *testing.T) {
	p := &Process{}
	p.Runtime, p.Env = []string{"runc"}, []string{"PATH=/of-image", "HOME=/of-image", "DEBUGINFOD_URLS=of-image"}
	if env := strings.Join(p.debuggerEnv(), " "); strings.Contains(env, "of-image") || !strings.Contains(env, basicPath) {
		t.Errorf("the debugger's environment is %s", env)
	}
	if command, _, _ := debuggerCommand(nil, true); !slices.Contains(command, "-nh") {
		t.Errorf("%q reads start-up files that the task can write", command)
	}
}

func TestANodeLimitsItsDebuggers(t *testing.T) {
	ways(t, plain, func(r *rig) {
		p := r.begin(r.script("", tickerScript), 10*patience)
		r.upOrEnded(p)
		p.driver.debuggers.Add(maxDebuggers)
		r.session(p, debugger()).fails(dc.Busy, "limit of 4 debuggers")
	})
}

func TestHoldReturnsWhileTheDebuggerWaitsForItsCaller(t *testing.T) {
	ways(t, plain, func(r *rig) {
		p := r.begin(r.script("", tickerScript), 10*patience)
		r.upOrEnded(p)
		var returned atomic.Bool
		end := p.RunForDebugger(func(frozen bool) {
			r.until("Hold has returned", func() bool { return !frozen || returned.Load() })
		})
		release := p.Hold()
		returned.Store(true)
		release()
		end()
		r.until("thawed", func() bool { return !p.FreezeState().Frozen })
	})
}
