package driver

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/work"
)

// The tests of programs run in these variants of a rig's way. Each is a set of keys for the task and for its programs.
type variant struct {
	name, way     string
	task, program string
	contained     bool
	owner         uint32
}

const (
	ownImage   = "image: /dc/data/root, "
	taskImage  = "image: /dc/data/root\n"
	taskDocker = taskImage + "docker: true\ninit: true\n"
)

var variants = []variant{
	{name: "bare", way: bare},
	{name: "plain", way: plain},
	{name: "sandbox", way: boxed},
	{name: "of a user", way: boxed, owner: 1234},
	{name: "contained", way: boxed, contained: true, task: "disk: 32M\n"},
	{name: "contained user", way: boxed, contained: true, owner: 1234},
	{name: "own users", way: boxed, task: "own-users: true\n", owner: 1234},
	{name: "step", way: inImage, program: ownImage, owner: 1234},
	{name: "contained step", way: inImage, program: ownImage, contained: true, task: "disk: 32M\n"},
	{name: "step with users", way: inImage, program: ownImage, task: "own-users: true\n", owner: 1234},
	{name: "image", way: inImage, task: taskImage},
	{name: "docker", way: inImage, task: taskDocker, owner: 1234},
	{name: "contained docker", way: inImage, task: taskDocker + "disk: 32M\n", contained: true},
}

// A programsRig starts the tasks of one variant. $S is a directory that all their programs share.
type programsRig struct {
	*rig
	variant
	shared string
}

func inVariants(t *testing.T, wanted func(variant) bool, test func(*programsRig)) {
	for _, v := range variants {
		if wanted != nil && !wanted(v) {
			continue
		}
		t.Run(v.name, func(t *testing.T) {
			t.Parallel()
			ways(t, v.way, func(r *rig) {
				if v.program == ownImage && (v.contained || v.task != "") && r.shimIsDynamic() {
					r.Skip("a step in a user namespace needs a static shim, which the race detector rules out")
				}
				shared := "/shared"
				if !r.sandbox {
					shared = t.TempDir()
				}
				test(&programsRig{r, v, shared})
			})
		})
	}
}

func sandboxed(v variant) bool { return v.way == boxed || v.way == inImage }

// item is a program that runs a line of bash.
func (r *programsRig) item(name, keys, line string) string {
	return fmt.Sprintf("  - {name: %s, %s%scommand: [/bin/bash, -c, %q]}\n", name, r.program, keys, line)
}

// newTask has the command run a line of bash.
func (r *programsRig) newTask(keys, line string) *Task {
	r.Helper()
	if r.sandbox {
		keys += "scratch: [/shared]\n"
	}
	keys += fmt.Sprintf("restart: {delay: 10ms}\ncommand: [/bin/bash, -c, %q]\n", line)
	t := r.rig.task(r.variant.task + keys)
	t.Env["S"], t.Format013, t.Contained = r.shared, true, r.variant.contained
	if r.owner != 0 {
		t.Owner = &work.Owner{Uid: r.owner, Gid: r.owner}
	}
	return t
}

func (r *programsRig) start(keys, line string) *Process {
	r.Helper()
	return r.begin(r.newTask(keys, line), 5*patience)
}

func (r *programsRig) awaitOutput(p *Process, want ...string) {
	r.Helper()
	r.until(fmt.Sprint("printed: ", want), func() bool {
		select {
		case <-p.Done():
			r.Fatalf("it has ended with %+v, and printed %q", p.Exit(), output(p))
		default:
		}
		return !slices.ContainsFunc(want, func(text string) bool { return !strings.Contains(output(p), text) })
	})
}

func (r *programsRig) exec(p *Process, program, line string) (text string, err error) {
	e := &work.Exec{Program: program, Command: []string{"/bin/bash", "-c", line}}
	err = p.Exec(r.Context(), e, func(out *work.ExecOutput) error {
		text += string(out.Stdout) + string(out.Stderr)
		return nil
	})
	return text, err
}

func phases(p *Process) (all []shim.Phase) {
	for _, state := range p.ProgramStates().Each {
		all = append(all, state.Phase)
	}
	return all
}

// untilStopped runs until its stop signal, and then does something.
func untilStopped(then string) string {
	return "trap '" + then + "; exit 7' TERM; echo > $S/up.$DC_PROGRAM; echo up; while :; do sleep 0.02 & wait; done"
}

func awaitFile(name string) string { return "until [ -e $S/" + name + " ]; do sleep 0.01; done; " }

func TestProgramsStartInOrderAndStopInReverse(t *testing.T) {
	inVariants(t, nil, func(r *programsRig) {
		p := r.start("sidecars:\n"+
			r.item("a", "", untilStopped("echo a >> $S/order; cat $S/order >&2"))+
			r.item("b", "", untilStopped("sleep 0.1; echo b >> $S/order"))+
			"before:\n"+
			r.item("one", "env: {V: 1}, ", "sleep 0.1; echo $DC_PROGRAM $V >> $S/order")+
			r.item("two", "", "echo $DC_PROGRAM $V >> $S/order; printf unfinished"),
			awaitFile("up.a")+awaitFile("up.b")+"echo command >> $S/order; printf result; exit 3")
		r.ends(p, 3, shim.Itself, "command: exit status 3")
		stdout, _, _, _ := p.Output(0, 0, 100)
		got := output(p)
		if want := "a| one 1\na| two\na| command\na| b\na| a\n"; string(stdout) != "result" ||
			!strings.HasSuffix(got, want) || !strings.HasPrefix(got, "resulttwo| unfinished\n") {
			r.Errorf("got %q", got)
		}
		want := []shim.Phase{shim.ProgramSucceeded, shim.ProgramSucceeded, shim.ProgramStopped, shim.ProgramStopped}
		if !slices.Equal(phases(p), want) {
			r.Errorf("got the phases %v", phases(p))
		}
	})
}

func TestAProgramThatFailsIsNamedAndNothingFollowsIt(t *testing.T) {
	inVariants(t, nil, func(r *programsRig) {
		p := r.start("before:\n"+r.item("migrate", "", "exit 4")+r.item("next", "", "echo next"), "echo command")
		r.ends(p, 4, shim.Itself, "before migrate: exit status 4")
		if r.prints(p, ""); !slices.Equal(phases(p), []shim.Phase{shim.ProgramFailed, shim.ProgramWaiting}) {
			r.Errorf("got the phases %v", phases(p))
		}
		p = r.start("sidecars:\n"+r.item("a", "", "exec sleep 1000")+
			"  - {name: proxy, "+r.program+"command: [no-such-program]}\n", "echo command")
		if strings.Contains(r.variant.task, "init") { // the init has started, and reports the failure
			r.ends(p, 0, shim.Itself, "")
			return
		}
		r.ends(p, shim.NotFound, shim.Failed, "sidecar proxy: it cannot be started")
		if strings.HasPrefix(output(p), "command") {
			r.Error("the command has run")
		}
	})
}

func TestASidecarStartsAgainWithoutWhatItHasLeft(t *testing.T) {
	inVariants(t, nil, func(r *programsRig) {
		// The second process leaves its session too where the task has a sandbox.
		leave := map[bool]string{true: "setsid", false: ""}[r.sandbox]
		p := r.start("sidecars:\n"+r.item("flaky", "",
			"[ -e /mark ] && echo stale image; [ -e /bin/ls ] || echo > /mark; "+
				"echo >> $S/runs; mapfile runs < $S/runs; "+
				"if [ ${#runs[@]} -lt 3 ]; then ("+leave+" sleep 1001 &); exit 0; fi; "+untilStopped(":")),
			"exec sleep 1000")
		r.awaitOutput(p, "flaky| up", "flaky| [exit status 0; it starts again in 20ms]")
		r.until("reported", func() bool { return p.ProgramStates().Each[0].Restarts == 2 && p.PID() != 0 })
		for _, pid := range p.PIDs() {
			if line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); string(line) == "sleep\x001001\x00" {
				r.Errorf("process %d is left", pid)
			}
		}
		p.Order(shim.Order{Program: "flaky", Fail: "it is unwell"})
		r.awaitOutput(p, "flaky| [it is unwell; it starts again")
		r.until("restarted", func() bool { return p.ProgramStates().Each[0].Restarts == 3 })
		if strings.Contains(output(p), "stale") {
			r.Errorf("got %q", output(p))
		}
	})
}

func TestAStopReachesTheSidecarsAfterTheCommand(t *testing.T) {
	inVariants(t, nil, func(r *programsRig) {
		sidecar := "sidecars:\n" + r.item("proxy", "", untilStopped("cat $S/last"))
		p := r.start(sidecar, awaitFile("up.proxy")+untilStopped("sleep 0.1; echo drained > $S/last"))
		r.awaitOutput(p, "up\nproxy| up")
		p.Order(shim.Order{Stop: true})
		if r.ends(p, 7, shim.Ordered, ""); !strings.HasSuffix(output(p), "proxy| drained\n") {
			r.Errorf("got %q", output(p))
		}

		// A command that uses up the grace period does not cost the sidecars their signal.
		p = r.start("grace: 50ms\n"+sidecar, "trap '' TERM; echo killed > $S/last; echo deaf; exec sleep 1000")
		r.awaitOutput(p, "deaf", "proxy| up")
		p.Order(shim.Order{Stop: true})
		if r.ends(p, 137, shim.Ordered, ""); !strings.HasSuffix(output(p), "proxy| killed\n") {
			r.Errorf("got %q", output(p))
		}

		p = r.start("before:\n"+r.item("migrate", "", untilStopped("echo undone; exit 0")), "echo no")
		r.awaitOutput(p, "migrate| up")
		p.Order(shim.Order{Fail: "too slow"})
		r.ends(p, 0, shim.Failed, "before migrate: too slow")
		r.prints(p, "migrate| up\nmigrate| undone\n")
	})
}

func TestTheResultOfTheCommandStandsWhileSidecarsStop(t *testing.T) {
	inVariants(t, func(v variant) bool { return v.name == "sandbox" }, func(r *programsRig) {
		p := r.start("sidecars:\n"+r.item("slow", "", untilStopped("echo stopping; sleep 0.3")), awaitFile("up.slow"))
		r.until("stopping", func() bool { return strings.Contains(output(p), "stopping") })
		p.Order(shim.Order{Fail: "its liveness check failed"})
		r.ends(p, 0, shim.Itself, "")
	})
}

func TestTheEndOfTheLeaseKillsAllPrograms(t *testing.T) {
	inVariants(t, nil, func(r *programsRig) {
		p := r.start("sidecars:\n"+r.item("a", "", untilStopped(":")), untilStopped(":"))
		r.awaitOutput(p, "up\na| up")
		r.until("started", func() bool { return p.PID() != 0 })
		pids := p.PIDs()
		p.Order(shim.Order{Curtail: shim.Now()})
		r.ends(p, 137, shim.Lost, "lease")
		r.gone(pids...)
	})
}

func TestProgramsGoOnWithoutADaemon(t *testing.T) {
	inVariants(t, func(v variant) bool { return v.way != bare }, func(r *programsRig) {
		p := r.start("before:\n"+r.item("migrate", "", "trap 'exit 0' USR1; "+untilStopped(":"))+
			"sidecars:\n"+r.item("a", "", "[ -e $S/again ] || { echo > $S/again; exit; }; "+untilStopped(":")),
			untilStopped(":"))
		r.awaitOutput(p, "migrate| up")
		r.until("reported", func() bool { return p.ProgramStates() != nil && p.ProgramStates().Each[0].PID != 0 })
		if _, err := r.exec(p, "", "true"); p.PID() != 0 || !strings.Contains(fmt.Sprint(err), "run are [migrate]") {
			r.Errorf("the command has the pid %d, and exec says %v", p.PID(), err)
		}
		adopted := r.restart(func() {
			r.check(exec.Command("kill", "-USR1", fmt.Sprint(p.ProgramStates().Each[0].PID)).Run())
			r.until("started", func() bool {
				return strings.HasPrefix(output(p), "up") && strings.Contains(output(p), "a| up")
			})
		})
		if len(adopted) != 1 {
			r.Fatalf("%d tasks were taken over", len(adopted))
		}
		p = adopted[0]
		r.until("known", func() bool { return p.PID() != 0 && p.ProgramStates().Each[1].PID != 0 })
		sidecar := p.ProgramStates().Each[1]
		if sidecar.Restarts != 1 || p.ProgramOf(sidecar.PID) != "a" || p.ProgramOf(p.PID()) != "" {
			r.Errorf("got %+v, %q and %q", sidecar, p.ProgramOf(sidecar.PID), p.ProgramOf(p.PID()))
		}
		for program, want := range map[string]string{"a": "a\n", "command": "\n", "": "\n"} {
			if got, err := r.exec(p, program, "echo $DC_PROGRAM"); got != want {
				r.Errorf("exec in %q: %q, %v", program, got, err)
			}
		}
		for program, want := range map[string]string{"migrate": "migrate is not running", "b": `no program "b"`} {
			if _, err := r.exec(p, program, "true"); !strings.Contains(fmt.Sprint(err), want) {
				r.Errorf("exec in %q: %v", program, err)
			}
		}
	})
}

func TestAProgramHasTheVolumesAtItsOwnPaths(t *testing.T) {
	inVariants(t, sandboxed, func(r *programsRig) {
		p := r.start("before:\n"+
			r.item("w", "volumes: {/srv/out: /shared, /tmp/too: /shared}, ", "echo hello > /srv/out/f; cat /tmp/too/f")+
			r.item("r", `volumes: {/in: "/shared:ro"}, `, "cat /in/f; (echo > /in/g) 2>/dev/null || echo read-only")+
			r.item("none", "volumes: {}, ", "[ -e /shared/f -o -e /in/f ] || echo nothing"), "cat /shared/f")
		r.prints(p, "hello\nw| hello\nr| hello\nr| read-only\nnone| nothing\n")
		r.prints(r.start("", "echo /shared/*"), "/shared/*\n")
	})
}

func TestAFileAtAProgramsOwnPathHidesNothingFromTheOthers(t *testing.T) {
	inVariants(t, func(v variant) bool { return v.name == "sandbox" }, func(r *programsRig) {
		t := r.newTask("before:\n"+r.item("p", "volumes: {/etc/os-release: /shared}, ", "cat /etc/os-release"),
			"grep -c ^ID= /etc/os-release")
		p := r.newProcess(t.Attempt.Name())
		r.check(os.Mkdir(p.dir, 0o700))
		r.check(p.prepare(r.Context(), t))
		// The rig has no /dc, from which a file could come.
		r.check(os.WriteFile(p.path("file"), []byte("own\n"), 0o644))
		p.Volumes[0], p.Further[0].Volumes[0].Dir = shim.Volume{Target: "/shared", OnDisk: "file"}, false
		r.check(writeJSON(p.path(shim.BriefFile), &p.record))
		r.check(p.spawn())
		p.Order(shim.Order{Deadline: shim.Now() + patience})
		r.prints(p, "1\np| own\n")
	})
}

func TestAProgramOfAnotherUserReadsTheSecrets(t *testing.T) {
	inVariants(t, func(v variant) bool { return v.name == "sandbox" }, func(r *programsRig) {
		t := r.newTask("secrets: [a]\nbefore:\n"+r.item("u", "user: '77', ", "cat /run/secrets/a"), "true")
		t.ByRoot, t.Secrets = true, map[string][]byte{"a": []byte("value")}
		r.prints(r.begin(t, 5*patience), "u| value\n")
	})
}

func TestNoSidecarStartsWhileItsTaskIsFrozen(t *testing.T) {
	inVariants(t, func(v variant) bool { return v.name == "bare" }, func(r *programsRig) {
		p := r.start("sidecars:\n"+r.item("a", "", untilStopped(":")), untilStopped(":"))
		r.awaitOutput(p, "up\na| up")
		r.until("started", func() bool { return p.PID() != 0 })
		p.Freeze(true)
		// The order follows the one to suspend, so the shim has had that when the sidecar ends.
		p.Order(shim.Order{Program: "a", Fail: "it is unwell"})
		r.awaitOutput(p, "it starts again")
		time.Sleep(200 * time.Millisecond) // twenty times its delay
		if state := p.ProgramStates().Each[0]; state.Restarts != 0 {
			r.Errorf("got %+v", state)
		}
		p.Freeze(false)
		r.until("restarted", func() bool { return p.ProgramStates().Each[0].Restarts == 1 })
	})
}

func TestTheChildrenOfASidecarEndWithAKilledShim(t *testing.T) {
	inVariants(t, func(v variant) bool { return v.name == "bare" }, func(r *programsRig) {
		p := r.start("sidecars:\n"+r.item("a", "", "sleep 1000 & echo up; wait"), "echo up; exec sleep 1000")
		r.awaitOutput(p, "up\na| up")
		r.until("started", func() bool { return p.PID() != 0 })
		pids := p.PIDs()
		p.killShim()
		r.wait(p)
		r.gone(pids...)
	})
}

func TestAProgramHasItsOwnUserAndDirectory(t *testing.T) {
	mayChange := func(v variant) bool {
		return v.name == "sandbox" || v.name == "plain" || strings.Contains(v.task, "own-users") ||
			strings.Contains(v.task, "image")
	}
	inVariants(t, mayChange, func(r *programsRig) {
		keys, want := "user: '77:78', ", "u| 77 78\n"
		line := "echo $UID ${GROUPS[0]}"
		if r.variant.way == inImage {
			keys, line, want = keys+"workdir: /bin, ", line+" $PWD", "u| 77 78 /bin\n"
		}
		t := r.newTask("before:\n"+r.item("u", keys, line), "echo $UID")
		t.ByRoot = r.owner == 0 && r.variant.way != inImage
		r.prints(r.begin(t, 5*patience), "0\n"+want)
	})
}

func TestAProgramIsNotRootInTheSandboxOfAnotherUser(t *testing.T) {
	inVariants(t, func(v variant) bool { return v.name == "sandbox" }, func(r *programsRig) {
		t := r.newTask("user: '77'\nbefore:\n"+r.item("u", "user: root, ", "true"), "true")
		t.ByRoot = true
		_, err := r.Start(r.Context(), t)
		if !strings.Contains(fmt.Sprint(err), "before u: user: a program can be root") {
			r.Errorf("got %v", err)
		}
	})
}

func TestProgramsReachEachOthersSockets(t *testing.T) {
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("it needs python3")
	}
	inVariants(t, func(v variant) bool { return v.way == boxed }, func(r *programsRig) {
		const python = `python3 -c "import socket; s = socket.socket(socket.AF_UNIX); %s"`
		serve := fmt.Sprintf(python, "s.bind('$S/s'); s.listen(); open('$S/up', 'w'); s.accept()[0].send(b'hello')")
		call := fmt.Sprintf(python, "s.connect('$S/s'); print(s.recv(9).decode())")
		r.prints(r.start("sidecars:\n"+r.item("server", "", serve+"; sleep 1000"), awaitFile("up")+call), "hello\n")
	})
}

func TestSecretsReachVariablesAndPathsButNotTheDrive(t *testing.T) {
	inVariants(t, func(v variant) bool { return strings.Contains(v.task, "docker") }, func(r *programsRig) {
		t := r.newTask("secrets: [a, file=b]\nsecret-env: {A: a}\nsidecars:\n"+
			r.item("s", "user: '77', secret-env: {B: b}, secret-paths: {/etc/key: a}, ",
				`[ "$A$B$(</etc/key)" = "$(cat /run/secrets/{a,file,a})" ] && echo same; `+untilStopped(":")),
			`[ -e /etc/key -o -n "$B" ] || echo ${#A}; `+untilStopped(":"))
		t.Secrets = map[string][]byte{"a": []byte("first $value"), "b": []byte("second\nvalue")}
		p := r.begin(t, 5*patience)
		r.awaitOutput(p, "12\nup\n", "s| same\ns| up")
		r.until("started", func() bool { return p.PID() != 0 })
		if got, err := r.exec(p, "s", `echo "$B"`); got != "second\nvalue\n" {
			r.Errorf("exec has %q, %v", got, err)
		}
		r.check(fs.WalkDir(os.DirFS(p.dir), ".", func(name string, e fs.DirEntry, err error) error {
			if err != nil || !e.Type().IsRegular() {
				return nil
			}
			if text, _ := os.ReadFile(p.path(name)); strings.Contains(string(text), "first $value") {
				r.Errorf("%s has the secret", name)
			}
			return nil
		}))
	})
}

func TestALongLineOfAProgramIsBrokenAndLosesNothing(t *testing.T) {
	inVariants(t, func(v variant) bool { return v.name == "plain" }, func(r *programsRig) {
		p := r.start("before:\n"+r.item("p", "", "printf %0100000d 0; echo; echo end"), "true")
		r.wait(p)
		got, _, _, _ := p.Output(1, 0, 1<<20)
		want := "p| " + strings.Repeat("0", 65536) + "\np| " + strings.Repeat("0", 34464) + "\np| end\n"
		if string(got) != want {
			r.Errorf("got %d bytes in %d lines", len(got), strings.Count(string(got), "\n"))
		}
	})
}
