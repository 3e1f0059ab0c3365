package slurm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/pathname"
	"missingos/srv/dc/work"
)

// allocationVariable tells srun that it runs below salloc, and so in no task. It has the job's directory in /dc/jobs.
const allocationVariable = "DC_SLURM_ALLOCATION"

func (o *stepOptions) allocationOptions() []option {
	options := slices.DeleteFunc(o.request.options(), func(o option) bool {
		return slices.Contains([]string{"input", "output", "error", "open-mode", "export", "propagate"}, o.long)
	})
	return append(options, []option{
		{"quiet", 'Q', "", "print nothing but errors", setFlag(&o.quiet)},
		{"no-shell", 0, "", "", unsupported("an allocation ends with its salloc")},
		{"no-bell", 0, "", "", ignore},
		{"wait-all-nodes", 0, "0|1", "", ignore},
		{"verbose", 'v', "", "", ignore},
	}...)
}

func salloc(ctx context.Context, e *Env, args []string) error {
	o := &stepOptions{request: request{name: "interactive"}}
	options := o.allocationOptions()
	if err := e.readInputVariables(options, "SALLOC_"); err != nil {
		return err
	}
	command, err := e.parse(options, args, afterOptions)
	if err != nil {
		return err
	}
	if err := e.completeContainer(&o.request); err != nil {
		return err
	}
	e.pinSubmission(&o.request)
	if len(command) == 0 {
		command = []string{cmp.Or(e.getenv("SHELL"), "/bin/sh")}
	}
	e.watcher = &watcher{e: e}
	defer e.watcher.close()
	var granted atomic.Bool
	interrupted, stop := allocationSignals(ctx, &granted)
	defer stop()
	p := &stepPlan{stepOptions: o, argv: command}
	return e.runAsJob(interrupted, p, func(ended context.Context, j submitted) (int, error) {
		granted.Store(true)
		return e.runAllocated(interrupted, ended, p, j)
	})
}

// allocationSignals returns a context that a signal ends. Once the job is granted, those of the keyboard are for the
// command alone.
func allocationSignals(ctx context.Context, granted *atomic.Bool) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	signals := make(chan os.Signal, 4)
	for _, s := range []os.Signal{unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGHUP} {
		if !signal.Ignored(s) {
			signal.Notify(signals, s)
		}
	}
	go func() {
		for s := range signals {
			if s == unix.SIGTERM || s == unix.SIGHUP || !granted.Load() {
				cancel()
			}
		}
	}()
	return ctx, func() {
		signal.Stop(signals)
		close(signals)
		cancel()
	}
}

// runAllocated runs the command on this machine. As in Slurm, it goes on if the job ends before it.
func (e *Env) runAllocated(interrupted, ended context.Context, p *stepPlan, j submitted) (status int, _ error) {
	dir, err := os.MkdirTemp("", "salloc-") // for the state of steps; srun takes its absence for the end of the job
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	cmd := exec.Command(p.argv[0], p.argv[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = e.Stdin, e.Stdout, e.Stderr
	cmd.Dir, cmd.Env = p.chdir, e.allocationEnvironment(p, j, dir)
	p.inform(e, "Granted job allocation %d", j.id)
	if err := cmd.Start(); err != nil {
		e.report(err)
		return 1, nil
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	for revoked := ended.Done(); ; {
		select {
		case <-revoked:
			revoked = nil
			_ = os.RemoveAll(dir) // or else steps fail when they find no task
			p.inform(e, "Job allocation %d has been revoked.", j.id)
		case <-interrupted.Done():
			_ = cmd.Process.Signal(unix.SIGHUP) // which, unlike SIGTERM, also ends an interactive shell
			return 1, nil
		case <-exited:
			if revoked != nil {
				p.inform(e, "Relinquishing job allocation %d", j.id)
			}
			if status = cmd.ProcessState.ExitCode(); status < 0 {
				status = 1
			}
			return status, nil
		}
	}
}

// allocationEnvironment returns the variables of salloc's command.
func (e *Env) allocationEnvironment(p *stepPlan, j submitted, dir string) []string {
	env, b := slices.Clone(e.Environ), &p.spec.Sbatch
	if e.getenv("SLURM_JOB_ID") != "" {
		env = slices.DeleteFunc(env, func(entry string) bool {
			return strings.HasPrefix(entry, "SLURM") || strings.HasPrefix(entry, jobspec.GPUsVariable+"=")
		})
	}
	ofJob := p.spec.SlurmEnv(jobspec.Instance{Attempt: &work.Attempt{Job: j.id}, User: p.names["u"]})
	maps.Copy(ofJob, p.spec.Env)
	ofTask := []string{"SLURM_NODEID", "SLURM_PROCID", "SLURM_LOCALID"}
	for name, value := range ofJob {
		if strings.HasPrefix(name, "SLURM_") && !slices.Contains(ofTask, name) {
			env = append(env, name+"="+value)
		}
	}
	shape := fmt.Sprintf(jobspec.ShapeFormat, b.Nodes, b.Tasks, b.TasksPerNode, p.spec.Cores())
	env = append(env, allocationVariable+"="+j.name, jobspec.TaskDirVariable+"="+dir, jobspec.ShapeVariable+"="+shape)
	return slices.Concat(env, p.container.environment(), nodeListVariables(p.hosts))
}

// enterAllocation prepares a step that srun starts from below salloc.
func (e *Env) enterAllocation(p *stepPlan, id string) error {
	p.job, p.local = e.getenv(allocationVariable), -1
	if _, err := os.Stat(e.getenv(jobspec.TaskDirVariable)); err != nil {
		return slurmErrorf("Slurm job %s has expired", id)
	}
	elsewhere := slices.Contains(p.exclude, p.hosts[0]) || p.nodelist != nil && !slices.Equal(p.nodelist, p.hosts[:1])
	if p.terminal && (elsewhere || max(p.nodes, p.tasks, p.tasksPerNode) > 1) {
		return errors.New("--pty is supported only with one task, on the first node")
	}
	mount, err := e.Mount()
	if _, shared := pathname.Below(mount, e.getenv("TMPDIR")); !shared {
		e.setenv("TMPDIR=/tmp")
	}
	return err
}
