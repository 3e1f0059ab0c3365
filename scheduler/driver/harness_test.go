package driver

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
	"missingos/tests/need"
)

// The test binary is also the shim.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "dc-shim" {
		syscall.Exit(shim.Main()) // os.Exit would sleep under the race detector
	}
	goleak.VerifyTestMain(m)
}

const patience = time.Minute

// A rig is a driver that runs tasks in one way.
type rig struct {
	*testing.T
	*Driver
	way   string
	tasks uint32
}

const (
	bare     = "bare" // a process without cgroups
	plain    = "plain"
	boxed    = "sandbox"
	inImage  = "image"
	everyWay = "bare plain sandbox image"
)

func ways(t *testing.T, ways string, test func(*rig)) {
	for way := range strings.FieldsSeq(ways) {
		t.Run(way, func(t *testing.T) {
			r, data := &rig{T: t, way: way}, t.TempDir()
			r.open(Config{
				Dir: t.TempDir(), Shim: []string{"/proc/self/exe"}, NoSandbox: way == bare || way == plain,
				Data: func(context.Context, *work.Owner) fs.FS { return os.DirFS(data) },
			})
			t.Cleanup(func() {
				for _, p := range r.processes() {
					p.Abort()
					r.wait(p)
				}
				r.Close()
			})
			if way == inImage && r.runtime == nil && os.Geteuid() == 0 {
				need.Program(t, "runc")
			}
			if way == plain && r.group.V2 == "" || way == boxed && !r.sandbox || way == inImage && r.runtime == nil {
				t.Skip("this machine, or this user, cannot")
			}
			if way == inImage {
				const build = `mkdir $0/root; for p in /bin/{bash,sleep,cat,grep,setsid}; do cp --parents -L $p $(ldd $p | grep -o '/[^ ]*') $0/root; done`
				r.check(exec.Command("bash", "-ec", build, data).Run())
			}
			test(r)
		})
	}
}

func (r *rig) check(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *rig) open(cfg Config) {
	d, err := New(cfg)
	r.check(err)
	if r.Driver = d; r.way == bare {
		d.group.destroy()
		d.group = group{}
	}
}

// restart puts a new daemon in the place of this one.
func (r *rig) restart(meanwhile func()) []*Process {
	r.Close()
	meanwhile()
	r.open(r.cfg)
	return r.Recover()
}

func (r *rig) task(text string) *Task {
	r.Helper()
	spec, err := jobspec.Parse([]byte(text))
	r.check(err)
	r.tasks++
	return &Task{
		Attempt: &work.Attempt{Job: 1, Task: r.tasks, Number: 1}, Text: []byte(text), Spec: spec, Env: map[string]string{"N": fmt.Sprint(r.tasks)},
		Owner: &work.Owner{Uid: uint32(os.Geteuid()), Gid: uint32(os.Getegid())},
	}
}

func (r *rig) script(directives, script string) *Task {
	if r.way == inImage {
		directives += " image=/dc/data/root"
	}
	return r.task("#!/bin/bash\n#dc " + directives + "\n" + script)
}

func (r *rig) begin(t *Task, lease time.Duration) *Process {
	r.Helper()
	p, err := r.Start(r.Context(), t)
	r.check(err)
	p.Order(shim.Order{Deadline: shim.Now() + lease})
	return p
}

func (r *rig) run(directives, script string) *Process {
	r.Helper()
	return r.begin(r.script(directives, script), 5*patience)
}

// up runs a script, and waits until it has printed "up".
func (r *rig) up(directives, script string) *Process {
	r.Helper()
	p := r.run(directives, script)
	r.until("up", func() bool { return p.PID() != 0 && strings.Contains(output(p), "up") })
	return p
}

func (r *rig) wait(p *Process) shim.Exit {
	r.Helper()
	select {
	case <-p.Done():
	case <-time.After(patience):
		r.Fatal("the task does not end:", output(p))
	}
	return p.Exit()
}

func (r *rig) ends(p *Process, code int, cause shim.Cause, reason string) {
	r.Helper()
	if got := r.wait(p); got.Code != code || got.Cause != cause || !strings.Contains(got.Reason, reason) {
		r.Errorf("got %+v, want %+v; it printed %q", got, shim.Exit{Code: code, Cause: cause, Reason: reason}, output(p))
	}
}

func (r *rig) prints(p *Process, want string) {
	r.Helper()
	if exit := r.wait(p); output(p) != want {
		r.Errorf("got %q, want %q; %+v", output(p), want, exit)
	}
}

func (r *rig) until(what string, holds func() bool) {
	r.Helper()
	for end := time.Now().Add(patience); !holds(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			r.Fatal("not", what)
		}
	}
}

func (r *rig) gone(pids ...int) {
	r.Helper()
	for _, pid := range pids {
		r.until(fmt.Sprint("gone: ", pid), func() bool { return stat(pid)[23] == 0 }) // a zombie has no memory either
	}
}

func output(p *Process) (text string) {
	for stream := range shim.Streams {
		data, _, _, _ := p.Output(stream, 0, 4096)
		text += string(data)
	}
	return text
}
