package driver

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"missingos/scheduler/driver/inspect"
	"missingos/scheduler/driver/session"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/work"
)

const (
	maxToolOutputBytes = 8 * dc.MiB
	// jstackBytes must be left of a task's memory for jstack to run inside it.
	jstackBytes = 96 * dc.MiB
)

// InspectTargets lists the task's processes. The first is the one that a debugger attaches to by default.
func (p *Process) InspectTargets() (targets []inspect.Target) {
	if !chans.Closed(p.started) || !p.touch() { // its cgroup may have the processes of another task
		return nil
	}
	all := p.debuggees()
	ofCommand := slices.DeleteFunc(slices.Clone(all), func(d debuggee) bool { return p.ProgramOf(d.pid) != "" })
	main, _ := chooseDebuggee(ofCommand, "")
	for i, d := range all {
		targets = append(targets, p.inspectTarget(d))
		if d == main {
			targets[0], targets[i] = targets[i], targets[0]
		}
	}
	return targets
}

func (p *Process) inspectTarget(d debuggee) inspect.Target {
	target := inspect.Target{PID: d.pid, Start: uint64(d.start), UID: p.HostID(p.briefOf(p.ProgramOf(d.pid)).UID)}
	if p.HasRange() {
		target.UID = p.RootID
	}
	return target
}

// CoresDir is where the core files of an attempt are kept. Tasks cannot see it, and it is removed with the attempt's
// other files.
func (d *Driver) CoresDir(a *work.Attempt) string { return filepath.Join(d.dir(a.Name()), "cores") }

// KeptAttempts lists the attempts that have files here and whose names have a prefix. A nil Driver has none.
func (d *Driver) KeptAttempts(prefix string) (attempts []*work.Attempt) {
	if d == nil {
		return nil
	}
	entries, _ := os.ReadDir(d.dir(""))
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), prefix) {
			continue
		}
		a := &work.Attempt{}
		if _, err := fmt.Sscanf(e.Name(), "%d.%d.%d", &a.Job, &a.Task, &a.Number); err == nil {
			attempts = append(attempts, a)
		}
	}
	return attempts
}

// RuntimeStacks runs py-spy or jstack on one of the task's processes, in the task's sandbox and as its user.
func (p *Process) RuntimeStacks(ctx context.Context, of inspect.Process) ([]inspect.Stack, error) {
	// Beside the task, jstack could neither see an image's files nor connect to a contained JVM.
	program := p.ProgramOf(of.PID)
	inside := of.Runtime == inspect.Java && (p.Contained || p.briefOf(program).Image != "")
	switch limit := p.Task().Spec.MemoryLimit() * dc.MiB; {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case of.Runtime == inspect.Java && p.FreezeState().Frozen:
		return nil, errors.New("a frozen JVM cannot answer jstack: thaw the job to see Java methods")
	case inside && limit > 0 && limit-p.Usage().MemoryBytes < jstackBytes:
		return nil, fmt.Errorf("jstack needs %d MiB of the task's memory, and less is left", jstackBytes/dc.MiB)
	}
	if !inside && p.Docker != nil {
		of.InnerPID = p.pidInSandbox(of.PID)
	}
	return inspect.RuntimeStacks(of, func(command ...string) (_ []byte, err error) {
		var out toolOutput
		if inside {
			emit := func(o *work.ExecOutput) error { return out.add(o.Stdout, o.Stderr, o.GetExit()) }
			err = p.Exec(ctx, &work.Exec{Command: command, Program: program}, emit)
		} else {
			emit := func(o *session.Output) error { return out.add(o.Stdout, o.Stderr, o.GetExit()) }
			err = p.ExecBeside(ctx, of.PID, command, emit)
		}
		if err := cmp.Or(context.Cause(ctx), err, out.failure()); err != nil {
			return nil, fmt.Errorf("%s: %w", path.Base(command[0]), err)
		}
		return out.stdout, nil
	})
}

type toolOutput struct {
	stdout, stderr []byte
	exit           int32
}

func (o *toolOutput) add(stdout, stderr []byte, exit int32) error {
	if len(o.stdout)+len(o.stderr) > maxToolOutputBytes {
		return fmt.Errorf("more than %d MiB of output", maxToolOutputBytes/dc.MiB)
	}
	o.stdout, o.stderr, o.exit = append(o.stdout, stdout...), append(o.stderr, stderr...), exit
	return nil
}

func (o *toolOutput) failure() error {
	const commandNotFound = 127
	switch o.exit {
	case 0:
		return nil
	case commandNotFound:
		return inspect.ErrNotInstalled
	}
	line, _, _ := bytes.Cut(bytes.TrimSpace(append(o.stderr, o.stdout...)), []byte("\n"))
	return fmt.Errorf("exit status %d: %.200s", o.exit, line)
}
