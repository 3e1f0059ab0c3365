package driver

import (
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/work"
)

// saver prints a line for each SIGTERM. After the first it runs a command that must not get the signal, and ends.
const saver = `cat >saver <<'END'
trap 'echo "$1 got TERM"; stopping=1' TERM
: >"$1.up"
[ $1 = stopped ] && kill -STOP $$
until [ $stopping ]; do sleep 0.05; done 2>/dev/null
sleep 0.5 && echo "$1 saved"
END
`

func (r *rig) printsLines(p *Process, want ...string) {
	r.Helper()
	got := strings.Split(strings.TrimSpace(output(p)), "\n")
	slices.Sort(got)
	if slices.Sort(want); !slices.Equal(got, want) {
		r.Errorf("got %q, want %q", got, want)
	}
}

// The grace is longer than the test waits, so the task must also end with its last process.
func TestEveryProcessGetsTheStopSignalOnceAndTheGrace(t *testing.T) {
	const script = saver + `bash saver child &
		setsid bash saver session &
		(setsid bash saver daemon &)
		set -m; bash saver group & bash saver stopped & set +m
		until [ -e child.up -a -e session.up -a -e daemon.up -a -e group.up ] && grep -q '^State:.T' /proc/$!/status
		do sleep 0.05; done 2>/dev/null
		echo up; exec sleep 1000`
	want := []string{"up"}
	for _, name := range []string{"child", "session", "daemon", "group", "stopped"} {
		want = append(want, name+" got TERM", name+" saved")
	}
	ways(t, everyWay, func(r *rig) {
		p := r.up("grace=5m", script)
		p.Order(shim.Order{Stop: true})
		p.Order(shim.Order{Stop: true})
		r.ends(p, 143, shim.Ordered, "")
		r.printsLines(p, want...)
	})
	ways(t, "sandbox image", func(r *rig) {
		p := r.begin(r.contained("grace=5m", script), 5*patience)
		r.upOrEnded(p)
		p.Order(shim.Order{Fail: "a check"})
		r.ends(p, 143, shim.Failed, "a check")
		r.printsLines(p, want...)
	})
}

func TestTheTimeLimitGivesEveryProcessTheGrace(t *testing.T) {
	ways(t, "bare sandbox", func(r *rig) {
		var p *Process
		r.until("ready within its limit", func() bool {
			p = r.run("time=1s grace=5m", saver+"setsid bash saver session & "+
				"until [ -e session.up ]; do sleep 0.05; done; echo up; exec sleep 1000")
			r.ends(p, 143, shim.Failed, "limit of 1s")
			return strings.HasPrefix(output(p), "up")
		})
		r.printsLines(p, "up", "session got TERM", "session saved")
	})
}

func TestWhatIgnoresTheStopSignalIsKilled(t *testing.T) {
	const script = `setsid bash -c "trap '' TERM; echo up; exec sleep 1000" & exec sleep 1000`
	ways(t, everyWay, func(r *rig) {
		p := r.up("grace=200ms", script)
		pids := p.pids()
		p.Order(shim.Order{Stop: true})
		r.wait(p)
		r.gone(pids...)

		p = r.up("grace=5m", script)
		p.Order(shim.Order{Stop: true})
		r.gone(p.PID())
		p.Order(shim.Order{Signal: int(unix.SIGUSR1)})
		p.Order(shim.Order{Kill: true})
		if exit := r.wait(p); exit.Cause != shim.Ordered {
			r.Error(exit)
		}
	})
}

func TestTheGraceOutlastsTheDaemon(t *testing.T) {
	ways(t, "bare sandbox", func(r *rig) {
		p := r.up("grace=5m", `setsid bash -c 'trap "echo TERM" TERM; trap "echo USR1; exit" USR1; echo up
			while :; do sleep 0.05; done 2>/dev/null' & exec sleep 1000`)
		p.Order(shim.Order{Stop: true})
		r.gone(p.PID())
		r.until("signalled", func() bool { return strings.Contains(output(p), "TERM") })
		r.restart(func() {})
		p = r.Find(p.Task().Attempt)
		p.Order(shim.Order{Stop: true})
		r.exec(p, "true")
		for _, pid := range p.pids() {
			_ = unix.Kill(pid, unix.SIGUSR1) // a sleep may have ended
		}
		r.ends(p, 143, shim.Ordered, "")
		r.prints(p, "up\nTERM\nUSR1\n")
	})
}

func TestAWarmSandboxGivesItsNextTaskTheGrace(t *testing.T) {
	ways(t, "bare sandbox", func(r *rig) {
		_, p := r.pair("[ $LAST ] || exit 0\n" + saver + "setsid bash saver session & " +
			"until [ -e session.up ]; do sleep 0.05; done; echo up; exec sleep 1000")
		r.until("up", func() bool { return output(p) != "" })
		p.Order(shim.Order{Stop: true})
		r.ends(p, 143, shim.Ordered, "")
		r.printsLines(p, "up", "session got TERM", "session saved")
	})
}

// The runtime of an image passes signals on to the command that it executes.
func TestAnExecutedCommandGetsTheStopSignalOnce(t *testing.T) {
	ways(t, everyWay, func(r *rig) {
		p := r.up("grace=5m", saver+"echo up; exec sleep 1000")
		got := ""
		command := &work.Exec{Command: []string{
			"bash", "-c",
			"bash saver exec & until [ -e exec.up ]; do sleep 0.05; done; trap 'echo TERM' TERM; echo up; " +
				"until wait; do :; done",
		}}
		_ = p.Exec(r.Context(), command, func(out *work.ExecOutput) error { // the task may end before the answer
			if got += string(out.Stdout); got == "up\n" {
				p.Order(shim.Order{Stop: true})
			}
			return nil
		})
		r.ends(p, 143, shim.Ordered, "")
		if strings.Count(got, "TERM") != 2 || !strings.Contains(got, "exec saved") {
			r.Errorf("got %q", got)
		}
	})
}

func TestAnInteractiveShellDoesNotDelayAStop(t *testing.T) {
	ways(t, everyWay, func(r *rig) {
		p := r.up("grace=5m", idleScript)
		r.session(p, onTerminal("bash", "--norc", "+o", "history")).types("echo =$LINES\r", "=50")
		p.Order(shim.Order{Stop: true})
		r.ends(p, 143, shim.Ordered, "")
	})
}
