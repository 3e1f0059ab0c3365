package driver

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// A family has a child in a process group of its own, and another whose parent is gone.
const family = "set -m; sleep 1000 & (sleep 1000 &); echo up; exec sleep 1000"

func TestEndsAreToldTruthfully(t *testing.T) {
	ways(t, everyWay, func(r *rig) {
		p := r.run("env=A=b", "echo $A $N; echo err >/dev/stderr; exit 3")
		r.ends(p, 3, shim.Itself, "exit status 3")
		r.prints(p, "b 1\nerr\n")
		if _, err := r.Start(r.Context(), p.Task()); err == nil {
			r.Error("an attempt is started twice")
		}
		r.ends(r.run("", "kill -USR1 $$"), 138, shim.Itself, "SIGUSR1")
		r.ends(r.run("time=1s", "exec sleep 1000"), 143, shim.Failed, "limit of 1s")
		absent := r.script("", "")
		absent.Spec.Script, absent.Spec.Command = "", []string{"no-such"}
		r.ends(r.begin(absent, patience), shim.NotFound, shim.Failed, "no-such")

		p = r.up("", "trap 'exit 7' TERM; echo up; while :; do sleep 0.05; done")
		p.Order(shim.Order{Stop: true})
		r.ends(p, 7, shim.Ordered, "")
		p = r.up("grace=100ms", "trap '' TERM; echo up; sleep 1000")
		p.Order(shim.Order{Stop: true})
		r.ends(p, 137, shim.Ordered, "")
	})
}

func TestLimits(t *testing.T) {
	ways(t, "plain sandbox image", func(r *rig) {
		p := r.run("memory=32M", "x=x; for i in {1..28}; do x=$x$x; done")
		if p.Note() != "" {
			r.Skip(p.Note())
		}
		r.ends(p, 137, shim.Failed, "out of memory: its limit is 32M")
		p = r.run("pids=32 cpu=2", "for i in {1..40}; do sleep 1000 & done")
		r.until("refused", func() bool { return strings.Contains(output(p), "fork") })
		if get(p.Group.V1["cpu"], "cpu.shares", "") != 2048 && get(p.Group.V2, "cpu.weight", "") != 200 {
			r.Error("it has no weight")
		}
	})
}

func TestNothingOutlivesATask(t *testing.T) {
	ways(t, everyWay, func(r *rig) {
		for name, end := range map[string]func(*Process){
			"first process": func(p *Process) { p.Order(shim.Order{Signal: int(unix.SIGTERM)}) },
			"frozen":        func(p *Process) { p.Freeze(true); p.Order(shim.Order{Kill: true}) },
			"shim stopped":  func(p *Process) { r.check(unix.Kill(p.shim.PID, unix.SIGSTOP)); p.Abort() },
			"shim killed":   func(p *Process) { p.killShim() },
		} {
			if r.way == bare && name == "shim killed" { // nothing else knows its descendants
				continue
			}
			p := r.up("", family)
			pids := p.pids()
			end(p)
			if exit := r.wait(p); len(pids) < 3 || strings.HasPrefix(name, "shim") != (exit.Cause == shim.Lost) {
				r.Errorf("%s: %v, %+v", name, pids, exit)
			}
			r.gone(pids...)
		}
	})
}

// The kill comes ever later: while the sandbox is built, while the runtime works, when the task runs.
func TestShimOrRuntimeKilledWhileATaskBegins(t *testing.T) {
	ways(t, "plain sandbox image", func(r *rig) {
		for i := range 24 {
			p := r.run("", family)
			if time.Sleep(time.Duration(i*i) * 150 * time.Microsecond); i%2 == 0 {
				p.killShim()
			} else {
				r.until("ended", func() bool {
					if children := shim.Descendants(p.shim.PID); len(children) > 0 {
						_ = unix.Kill(children[0], unix.SIGKILL)
					}
					return r.process(p.name) == nil
				})
			}
			if exit := r.wait(p); exit.Code == 0 || exit.Reason == "" || len(subgroups(r.group.V2)) > 0 {
				r.Errorf("round %d: %+v; groups %v", i, exit, subgroups(r.group.V2))
			}
		}
	})
}

func TestTheLeaseHoldsWithoutADaemon(t *testing.T) {
	ways(t, everyWay, func(r *rig) {
		p := r.up("", family)
		pids := append(p.pids(), p.shim.PID)
		p.Order(shim.Order{Curtail: shim.Now() + 500*time.Millisecond})
		r.restart(func() { r.gone(pids...) })
		if exit := r.wait(r.Find(p.Task().Attempt)); exit.Cause != shim.Lost || !strings.Contains(exit.Reason, "lease") {
			r.Error(exit)
		}
	})
}

func TestTheNextDaemonAdopts(t *testing.T) {
	ways(t, everyWay, func(r *rig) {
		const script = "trap 'echo bye; exit 5' USR1; echo up; while :; do sleep 0.05; done"
		stays, ends, locks := r.up("", script), r.up("", script), r.up("", script)
		r.check(locks.tie(true))
		r.restart(func() {
			r.check(unix.Kill(ends.PID(), unix.SIGUSR1))
			r.gone(ends.shim.PID, locks.shim.PID)
		})
		r.ends(r.Find(ends.Task().Attempt), 5, shim.Itself, "")
		r.ends(r.Find(locks.Task().Attempt), 137, shim.Lost, "held a lock")
		p := r.Find(stays.Task().Attempt)
		r.until("the same process", func() bool { return p.PID() == stays.PID() })
		p.Order(shim.Order{Signal: int(unix.SIGUSR1)})
		r.prints(p, "up\nbye\n")
	})
}

func TestAPidAloneIsNotAdopted(t *testing.T) {
	ways(t, "plain sandbox", func(r *rig) {
		self := os.Getpid() // which would be killed
		for _, forged := range []identity{{r.boot, self, startTime(self) + 1}, {"another boot", self, startTime(self)}} {
			p := r.up("", family)
			pids := p.pids()
			if adopted := r.restart(func() { r.check(writeJSON(p.path(identityFile), forged)) }); len(adopted) > 0 {
				r.Error("adopted", forged)
			}
			r.wait(r.Find(p.Task().Attempt))
			r.gone(append(pids, p.shim.PID)...)
		}
	})
}

func TestConfinement(t *testing.T) {
	ways(t, "sandbox image", func(r *rig) {
		for uid, capabilities := range map[uint32]string{0: "400", 1234: "000"} {
			task := r.script("", `exec 2>/dev/null; kill 1; kill -SEGV 1; echo $UID; grep -E '^(CapEff|NoNewPrivs|Seccomp):' /proc/self/status
				for f in /tmp/x ./x /dev/shm/x /etc/hosts /proc/sys/kernel/core_pattern /proc/1/mem; do : >> $f && echo $f; done
				cat /proc/1/root/etc/passwd; unshare -U echo unshared; echo /tmp/* `+r.cfg.Dir+`/*/ | grep -c tasks; kill -0 `+fmt.Sprint(os.Getpid())+` && echo seen`)
			task.Owner.Uid = uid
			r.prints(r.begin(task, patience), fmt.Sprintf("%d\nCapEff:\t0000000000000%s\nNoNewPrivs:\t1\nSeccomp:\t2\n/tmp/x\n./x\n/dev/shm/x\n0\n", uid, capabilities))
		}
	})
}

func TestExec(t *testing.T) {
	ways(t, everyWay, func(r *rig) {
		got := ""
		r.check(r.up("", "echo mine >f; echo $$ >pid; echo up; sleep 1000").Exec(r.Context(), &work.Exec{Command: []string{"bash", "-c", "cat f -; m() { grep -E '^(CapEff|NoNew|Seccomp:)' /proc/$1/status; }; [ \"$(m self)\" = \"$(m $(<pid))\" ] && exit $N; exit 9"}, Stdin: []byte("in")}, func(out *work.ExecOutput) error {
			if got += string(out.Stdout) + string(out.Stderr); out.Exit != nil {
				got += fmt.Sprint(*out.Exit)
			}
			return nil
		}))
		if got != "mine\nin1" {
			r.Errorf("got %q", got)
		}
	})
}

func TestOutputIsBoundedAndKeepsItsOffsets(t *testing.T) {
	ways(t, bare, func(r *rig) {
		p := r.run("", "yes 123456789 | head -c 50000000")
		r.wait(p)
		if data, start, end, err := p.Output(0, 45_000_003, 4); string(data) != "4567" || end != 50_000_000 || end-start > dc.MaxTaskOutput {
			r.Errorf("%q, %d to %d, %v", data, start, end, err)
		}
	})
}

func TestAFullDiskDoesNotStopATask(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		r.check(unix.Mount("small", r.dir(""), "tmpfs", 0, "size=1m"))
		defer unix.Unmount(r.dir(""), unix.MNT_DETACH)
		r.ends(r.run("", "head -c 10000000 /dev/zero"), 0, shim.Itself, "")
	})
}

// pair runs tasks until one gets the berth of the one before, which on a busy machine may have closed. The second is the one with LAST set.
func (r *rig) pair(script string) (first, second *Process) {
	r.until("a berth used twice", func() bool {
		if second != nil {
			second.Abort()
			r.wait(second)
		}
		first = r.run("count=9", script)
		r.wait(first)
		next := r.script("count=9", script)
		next.Env["LAST"] = "1"
		second = r.begin(next, 5*patience)
		return first.berth == second.berth
	})
	return first, second
}

func TestTheNextTaskTakesTheBerthAndNothingElse(t *testing.T) {
	ways(t, "bare plain sandbox", func(r *rig) {
		first, second := r.pair(`echo "up$LAST"; [ $LAST ] || exit 4; until [ -e go ]; do sleep 0.05; done`)
		r.until("up", func() bool { return output(second) != "" })
		first.Order(shim.Order{Kill: true})
		first.Freeze(true)
		first.Abort()
		r.restart(func() {})
		r.ends(r.Find(first.Task().Attempt), 4, shim.Itself, "")
		r.prints(first, "up\n")
		r.check(os.WriteFile(second.path("files/go"), nil, 0o644))
		second = r.Find(second.Task().Attempt)
		r.ends(second, 0, shim.Itself, "")
		r.prints(second, "up1\n")
	})
}

func TestAnOOMWithoutADaemonIsBlamedOnTheRightTask(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		first, second := r.pair(`[ $LAST ] || exit 4; echo up; until [ -e go ]; do sleep 0.05; done; x=x; for i in {1..28}; do x=$x$x; done`)
		if r.until("up", func() bool { return output(second) != "" }); second.Note() != "" {
			r.Skip(second.Note())
		}
		r.restart(func() {
			r.check(os.WriteFile(second.path("files/go"), nil, 0o644))
			r.gone(second.shim.PID)
		})
		r.ends(r.Find(first.Task().Attempt), 4, shim.Itself, "")
		r.ends(r.Find(second.Task().Attempt), 137, shim.Failed, "memory")
	})
}

func TestABerthWithTracesIsNotUsedAgain(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		for _, trace := range []string{": >f", ": >/tmp/f", ": >/dev/shm/f", "ipcmk -Q", "sleep 1000 &", "chmod 700 .", "echo >>$0"} {
			p := r.run("count=9", trace)
			if r.ends(p, 0, shim.Itself, ""); p.vacated {
				r.Error("offered after", trace)
			}
		}
		p, other := r.run("count=9", ""), r.script("count=9", "")
		r.wait(p)
		if other.Attempt.Job++; r.begin(other, patience).berth == p.berth {
			r.Error("another job has it")
		}
		r.gone(p.shim.PID)
	})
}

func TestPruneSparesWhatIsNeededAndTheOnlyCopy(t *testing.T) {
	ways(t, bare, func(r *rig) {
		for range 3 {
			p := r.run("", "echo x")
			if r.wait(p); r.tasks > 1 {
				p.Sealed()
			}
		}
		r.check(r.Prune(time.Now().Add(2*dc.TaskFilesAge), func(name string) bool { return name == "1.2.1" }))
		if left := subgroups(r.dir("")); !slices.Equal(left, []string{"1.1.1", "1.2.1"}) {
			r.Error(left)
		}
	})
}
