package slurm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"missingos/srv/dc/chans"
)

// version is the release of Slurm whose commands these follow. Programs choose their options by it.
const version = "22.05.8"

// Env is what a command may touch of its process.
type Env struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	Environ        []string
	// Mount finds /dc.
	Mount func() (string, error)
	// Cause returns the text that the mount keeps for a failed call, or "".
	Cause func(error) string
	// Terminal runs a command in task 0 of a job, on a terminal that is connected to the standard streams. Unless via
	// is nil, it stands for the task's file session.
	Terminal func(ctx context.Context, job string, command []string, via io.ReadWriteCloser) (status int, err error)

	command string
	watcher *watcher
}

// A command is one of Slurm's programs.
type command struct {
	usage string // what follows the name
	run   func(ctx context.Context, e *Env, args []string) error
	// ownSignals is set if run handles SIGINT and SIGTERM. Otherwise they cancel its context.
	ownSignals bool
}

func commands() map[string]command {
	return map[string]command{
		"sbatch":  {usage: "[OPTION...] [SCRIPT [ARG...]]", run: sbatch},
		"scancel": {usage: "[OPTION...] [ID...]", run: scancel},

		"squeue":   {usage: "[OPTION...]", run: squeue},
		"sacct":    {usage: "[OPTION...]", run: sacct},
		"sinfo":    {usage: "[OPTION...]", run: sinfo},
		"scontrol": {usage: controlUsage, run: scontrol},
		"sacctmgr": {usage: "[OPTION...] list user|account|association|cluster [NAME] [format=FIELDS]", run: sacctmgr},
		"salloc":   {usage: "[OPTION...] [COMMAND [ARG...]]", run: salloc, ownSignals: true},
		"srun":     {usage: "[OPTION...] COMMAND [ARG...]", run: srun, ownSignals: true},
	}
}

// Names lists the commands.
func Names() []string { return slices.Sorted(maps.Keys(commands())) }

// An exitStatus ends a command without a message.
type exitStatus int

func (s exitStatus) Error() string { return fmt.Sprintf("exit status %d", int(s)) }

// interruptGrace is how long a command may take after SIGINT or SIGTERM.
const interruptGrace = time.Second

// Main runs one of [Names] and returns its exit status.
func Main(e *Env, name string, args []string) int {
	c, ctx := commands()[name], context.Background()
	e.command = name
	if !c.ownSignals {
		var stop context.CancelFunc
		ctx, stop = signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
		defer stop()
	}
	_, err := chans.Await(ctx, interruptGrace, func() error { return c.run(ctx, e, args) })
	return e.statusOf(err)
}

// statusOf reports the error of a command, and returns its exit status.
func (e *Env) statusOf(err error) int {
	if status, ok := errors.AsType[exitStatus](err); ok {
		return int(status)
	}
	if err == nil {
		return 0
	}
	if !errors.Is(err, context.Canceled) {
		e.report(err)
	}
	return 1
}

// report prints an error as Slurm's commands do.
func (e *Env) report(err error) {
	fmt.Fprintf(e.Stderr, "%s: error: %v\n", e.command, err)
}

func (e *Env) warnf(format string, args ...any) {
	fmt.Fprintf(e.Stderr, "%s: warning: %s\n", e.command, fmt.Sprintf(format, args...))
}

func (e *Env) getenv(name string) string {
	for _, entry := range slices.Backward(e.Environ) {
		if value, ok := strings.CutPrefix(entry, name+"="); ok {
			return value
		}
	}
	return ""
}

// path returns the path of a file below /dc/jobs.
func (e *Env) path(names ...string) (string, error) {
	mount, err := e.Mount()
	return filepath.Join(mount, "jobs", filepath.Join(names...)), err
}

// An explainedError is a failed call on the mount, with the mount's text in place of the errno's.
type explainedError struct {
	error
	text string
}

func (e explainedError) Error() string { return e.text }
func (e explainedError) Unwrap() error { return e.error }

// explain gives an error of a call on the mount its cause. err may be nil.
func (e *Env) explain(err error) error {
	if err == nil {
		return nil
	}
	if text := e.Cause(err); text != "" {
		return explainedError{err, text}
	}
	return err
}

// call writes a request to a clone file below /dc/jobs, and returns the answer.
func (e *Env) call(name string, request []byte) ([]byte, error) {
	path, err := e.path(name)
	if err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, e.explain(err)
	}
	defer f.Close()
	if _, err := f.Write(request); err != nil {
		return nil, e.explain(err)
	}
	answer, err := io.ReadAll(f)
	return answer, e.explain(err)
}

// control writes a line to the ctl file in a directory below /dc/jobs.
func (e *Env) control(dir, line string) error {
	path, err := e.path(dir, "ctl")
	if err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return e.explain(err)
	}
	_, err = f.WriteString(line + "\n")
	return e.explain(errors.Join(err, f.Close()))
}
