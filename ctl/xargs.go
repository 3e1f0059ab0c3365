package ctl

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
)

// The exit statuses of xargs(1).
const (
	xargsFailed    = 123
	xargsAborted   = 124
	xargsSignalled = 125
	xargsCannotRun = 126
	xargsNotFound  = 127
)

// maxHeldOutputs is how many tasks keep their output in memory while they wait for an earlier one.
const maxHeldOutputs = 10_000

type xargsOptions struct {
	where, cpu, memory, stateDir string
	perTask, parallel, retries   int
	timeout                      time.Duration
	null, resume                 bool
}

func xargs() *Command {
	return &Command{
		Noun: "xargs", Args: "-- COMMAND [ARG ...]", Short: "run a command on the cluster for each line of input",
		Long: "Each line replaces {} in the command, or else is appended to it, as one argument. A COMMAND that is " +
			"one argument with spaces is run by the shell; there and in sh -c, {} stands for a variable, so that " +
			"the line is not run as code. Output comes in the order of the input.\n" +
			"Tasks start in the current directory if that is in /dc, and otherwise in an empty one. Ctrl-C kills " +
			"them; the same command and input with --resume runs and prints the rest.\n" +
			"With plain tools: submit an array job that picks its line by $DC_INDEX, and read its results.",
		Example: "ls /dc/data/img/* | dcctl xargs -- convert {} {}.png\n" +
			"find /dc/data/logs -type f -print0 | dcctl xargs -0 -n 100 --retries 2 -- sha256sum",
		Exits: ", 123 a task failed, 124 one exited with 255, 125 one was killed by a signal, 126 the command " +
			"cannot be run, 127 it was not found, 130 interrupted",
		Flags: func(fs *flag.FlagSet) any {
			o := &xargsOptions{}
			fs.BoolVar(&o.null, "0", false, "items end with a NUL byte instead of a newline, as from find -print0")
			fs.IntVar(&o.perTask, "n", 1, "give each task up to this many `lines`")
			fs.IntVar(&o.parallel, "parallel", 0, "run at most this many `tasks` at once (default: all that fit)")
			fs.IntVar(&o.parallel, "P", 0, "short for --parallel `tasks`")
			fs.IntVar(&o.retries, "retries", 0, "run a task that fails again, up to this many `times`")
			fs.BoolVar(&o.resume, "resume", false, "continue an interrupted run of the same command and input")
			fs.StringVar(&o.where, "where", "", "only nodes that satisfy these `constraints`")
			fs.StringVar(&o.cpu, "cpu", "0.1", "`cores` to reserve for a task")
			fs.StringVar(&o.memory, "memory", "256M", "memory limit of a task, a `size`")
			fs.DurationVar(&o.timeout, "timeout", 0, "`time` limit for a task")
			stateDirFlag(fs, &o.stateDir)
			return o
		},
		Run: runXargs,
	}
}

func (o *xargsOptions) check(command []string) error {
	switch {
	case len(command) == 0:
		return usagef("xargs needs a command")
	case o.perTask < 1 || o.perTask > maxXargsItems:
		return usagef("-n must be between 1 and %d", maxXargsItems)
	case o.parallel < 0 || o.parallel > dc.MaxJobTasks:
		return usagef("--parallel must be between 0 and %d", dc.MaxJobTasks)
	case o.retries < 0 || o.retries > jobspec.MaxRetries:
		return usagef("--retries must be between 0 and %d", jobspec.MaxRetries)
	case o.timeout < 0:
		return usagef("--timeout cannot be negative")
	}
	return nil
}

// An xargsRun is one dcctl xargs. Its tasks are numbered from 0 in the order of the input, across all of its jobs.
type xargsRun struct {
	*xargsOptions
	env      *Env
	out      *printer
	area     scratchArea
	template *commandTemplate
	workdir  string // relative to the mount; empty if it is elsewhere
	queue    *taskQueue

	earlier []earlierRun // those that may yet turn out to have this input
	state   *xargsState
	held    map[int]*taskResult // tasks that have ended and are not printed yet
}

// errAbandoned ends a run that is not to be resumed.
var errAbandoned = errors.New("the remaining tasks are abandoned")

func runXargs(ctx context.Context, env *Env, opts any, command []string) (err error) {
	r := &xargsRun{xargsOptions: opts.(*xargsOptions), env: env, held: map[int]*taskResult{}}
	if err := r.check(command); err != nil {
		return err
	}
	if r.area, err = newScratchArea(env, r.stateDir); err != nil {
		return err
	}
	if r.template, err = newCommandTemplate(command, r.area.mount, r.perTask > 1); err != nil {
		return usagef("xargs: %v", err)
	}
	if dir, ok := belowMount(r.area.mount, "."); ok {
		r.workdir = dir
	}
	reading, stop := context.WithCancel(ctx)
	defer stop()
	r.queue = newTaskQueue()
	go r.readTasks(reading) // a read of the input cannot be interrupted, so nothing waits for this
	if err = r.queue.gather(ctx); err == nil && r.tasks() > 0 {
		err = r.openState(ctx)
	}
	if r.state == nil && ctx.Err() != nil {
		return exitError(exitInterrupted)
	} else if r.state == nil {
		return err
	}
	r.out = newPrinter(env)
	defer r.out.close()
	if code := r.template.code; r.perTask > 1 && code != nil && code.hasList() {
		r.out.sayf("warning: with -n, a {} that stands alone in a quoted text becomes all lines of a task in one word")
	}
	return r.conclude(ctx, r.runJobs(ctx))
}

// tasks counts those that have been read so far.
func (r *xargsRun) tasks() int { return r.queue.status().count }

// finished tells whether the input has ended, and all of its tasks are printed.
func (r *xargsRun) finished() bool {
	input := r.queue.status()
	return input.ended && r.state.Printed == input.count
}

func (r *xargsRun) done() int { return r.state.Printed + len(r.held) }

func (r *xargsRun) itemsOf(task int) []string { return r.queue.task(task).items }

// take prints all results whose turn has come with that of one task.
func (r *xargsRun) take(ctx context.Context, task int, t *taskResult) error {
	if r.held[task] = t; len(r.held) > maxHeldOutputs {
		t.Stdout.Data, t.Stderr.Data = nil, nil
	}
	for ctx.Err() == nil && r.held[r.state.Printed] != nil {
		task = r.state.Printed
		t = r.held[task]
		if err := until(ctx, t.load); err != nil {
			return fmt.Errorf("%s: %w", r.describe(task, t), err)
		}
		if r.print(task, t); r.out.err != nil {
			return r.out.err
		}
		delete(r.held, task)
		status := xargsStatus(t)
		r.state.advance(status)
		r.queue.release(r.state.Printed)
		// Only the first task shows that the command is wrong. Later, one node or one item may be at fault.
		if status == xargsAborted || status >= xargsCannotRun && task == 0 {
			return errAbandoned
		}
	}
	return ctx.Err()
}

func xargsStatus(t *taskResult) int {
	switch {
	case t.failure() == "":
		return ExitDone
	case t.Exit == nil, strings.Contains(t.Reason, work.RanOutOfMemory):
		return xargsSignalled
	case *t.Exit == 255:
		return xargsAborted
	case *t.Exit == xargsCannotRun || *t.Exit == xargsNotFound:
		return *t.Exit
	case *t.Exit > 128 && !strings.HasPrefix(t.Reason, "exit status"): // only the reason tells exit(137) from SIGKILL
		return xargsSignalled
	}
	return xargsFailed
}

type xargsJSON struct {
	Task    int      `json:"task"`
	Args    []string `json:"args"`
	Node    string   `json:"node"`
	Attempt int      `json:"attempt"`
	outcomeJSON
}

func (r *xargsRun) print(task int, t *taskResult) {
	failure := t.failure()
	if r.env.JSON {
		printObject(r.out, xargsJSON{task, r.itemsOf(task), t.Node, t.Attempt, t.outcome(failure)})
		return
	}
	r.out.write(r.env.Stdout, t.Stdout.Data)
	r.out.write(r.env.Stderr, t.Stderr.Data)
	if failure == "" {
		return
	}
	r.out.sayf("%s: %s", r.describe(task, t), failure)
	if item := r.itemsOf(task)[0]; r.state.Failed == 0 && r.workdir == "" && !filepath.IsAbs(item) {
		if _, err := os.Lstat(item); err == nil {
			r.out.sayf("tasks do not start in the current directory, because it is not in %s", r.area.mount)
		}
	}
}

func (r *xargsRun) describe(task int, t *taskResult) string {
	items := r.itemsOf(task)
	if len(items) > 1 {
		return fmt.Sprintf("%.200q and %d more on %s", items[0], len(items)-1, t.Node)
	}
	return fmt.Sprintf("%.200q on %s", items[0], t.Node)
}

// conclude removes the state or keeps it for --resume, and returns the exit status.
func (r *xargsRun) conclude(ctx context.Context, err error) error {
	r.out.progress.clear()
	r.discardEarlier()
	switch finished := r.finished(); {
	case finished || errors.Is(err, errAbandoned):
		if r.state.discard(); !finished {
			r.out.sayf("stopped after %d of %d tasks", r.state.Printed, r.tasks())
		} else if r.state.Failed > 0 {
			r.out.sayf("%d of %d tasks failed", r.state.Failed, r.tasks())
		}
		return exitError(r.state.Status)
	case errors.Is(err, syscall.EPIPE) && retry.Sleep(ctx, stdinPoll): // unless a Ctrl-C has ended the reader first
		r.state.discard()
		return exitError(exitBrokenPipe)
	case r.state.unused():
		r.state.discard()
	default:
		r.recordInput(r.state.Input.Tasks)
		r.state.suspend()
		if errors.Is(r.out.err, syscall.EPIPE) || errors.Is(r.out.err, syscall.ENOSPC) {
			r.out.err = nil // standard error may still work
		}
		r.out.sayf("%d of %d tasks are done; run the same command with --resume for the rest", r.done(), r.tasks())
	}
	if ctx.Err() != nil {
		return exitError(exitInterrupted)
	}
	return err
}
