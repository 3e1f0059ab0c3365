package slurm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/pathname"
	"missingos/srv/dc/retry"
)

func srun(ctx context.Context, e *Env, args []string) error {
	if len(args) > 1 && args[0] == jobspec.SrunHelper {
		return e.runAsHelper(ctx, args[1:])
	}
	e.watcher = &watcher{e: e}
	defer e.watcher.close()
	o, command, err := e.readStep(args)
	id := e.getenv("SLURM_JOB_ID")
	switch {
	case err != nil:
		return err
	case len(command) == 0:
		return errors.New("no command was given")
	case o.jobID != "" && o.jobID != id:
		return errors.New("--jobid is supported only with srun's own job; enter another one with dcctl job exec")
	case o.wantsPMIx && !o.quiet:
		e.warnf("--mpi=pmix is read as pmi2; start programs of Open MPI with mpirun")
	}
	here, err := os.Getwd()
	if err != nil && !filepath.IsAbs(o.chdir) {
		return err
	}
	o.chdir = pathname.Clean(from(here, o.chdir))
	// These end the waits before and after the step, which handles signals itself.
	ending := []os.Signal{os.Interrupt, unix.SIGTERM}
	if !signal.Ignored(unix.SIGHUP) {
		ending = append(ending, unix.SIGHUP)
	}
	interrupted, stop := signal.NotifyContext(ctx, ending...)
	defer stop()
	if err := e.completeContainer(&o.request); err != nil {
		return err
	}
	pin := e.pinStep
	if id == "" {
		e.pinSubmission(&o.request)
		pin = e.provideImage
	}
	if err := pin(interrupted, &o.container, o.quiet); err != nil {
		return err
	}
	p := &stepPlan{stepOptions: o, argv: command}
	if id == "" {
		return e.runAsJob(interrupted, p, func(ended context.Context, _ submitted) (int, error) {
			if p.terminal {
				return e.openTerminal(interrupted, p)
			}
			if err := e.unpackImage(interrupted, p, p.used...); err != nil {
				return 0, err
			}
			return (&step{stepPlan: p, e: e}).run(ended, nodeListVariables(p.hosts))
		})
	}
	return e.runInJob(interrupted, p, id)
}

// ownJob reads what the task driver has said about the job. Its nodes may have no names yet.
func (e *Env) ownJob() (*jobShare, error) {
	a, count := &jobShare{job: e.getenv("DC_JOB"), gpus: e.ownGPUs()}, 0
	shape := e.getenv(jobspec.ShapeVariable)
	_, err := fmt.Sscanf(shape, jobspec.ShapeFormat, &count, &a.jobTasks, &a.jobTasksPerNode, &a.cores)
	if err != nil || min(count, a.jobTasks, a.cores) < 1 || a.jobTasksPerNode < 0 || count > dc.MaxPlanSteps {
		return nil, errors.New("steps run only in jobs of sbatch and srun; unset SLURM_JOB_ID to submit a new job")
	}
	a.hosts = make([]string, count)
	copy(a.hosts, strings.Split(e.getenv(jobspec.NodesVariable), ","))
	return a, nil
}

// runInJob runs a step of the job that srun is a part of.
func (e *Env) runInJob(interrupted context.Context, p *stepPlan, id string) (err error) {
	if p.jobShare, err = e.ownJob(); err != nil {
		return err
	}
	switch p.local = slices.Index(p.hosts, e.getenv("DC_NODE")); {
	case e.getenv(allocationVariable) != "":
		if err := e.enterAllocation(p, id); err != nil {
			return err
		}
		if p.terminal {
			status, err := e.openTerminal(interrupted, p)
			return cmp.Or(err, error(exitStatus(status)))
		}
	case p.local < 0:
		return errors.New("steps start only from the job's script and from its other steps")
	case p.terminal:
		return errors.New("--pty is supported only for a new job, and below salloc")
	}
	if tasks, _ := strconv.Atoi(e.getenv("SLURM_NTASKS")); tasks > 0 {
		p.jobTasks = tasks
	}
	e.inheritGPUs(p)
	l, err := p.plan(p.stepOptions)
	if err != nil {
		return fmt.Errorf("%s %s: %w", "Unable to create step for job", id, err)
	}
	if l.askedGPUs > p.jobShare.gpus && !p.inheritedGPUs { // Slurm refuses it, but earlier releases ran such steps
		e.warnf("the step asks for %d GPUs on a node, and gets the %d that the job has", l.askedGPUs, p.jobShare.gpus)
	}
	dir, err := e.stepsDir()
	if err != nil {
		return err
	}
	nested := e.getenv("SLURM_STEP_ID") != "" // it would wait for the cores of the step that has started it
	r, err := p.reserve(interrupted, dir, l, p.overlap || nested, func() {
		p.inform(e, "Job %s step creation temporarily disabled, retrying (Requested nodes are busy)", id)
	})
	if err != nil {
		return err
	}
	defer r.file.Close()
	p.id, p.used, p.ranks, p.taken = r.id, r.nodes, l.ranks, r.gpus
	p.names = map[string]string{
		"j": id, "A": cmp.Or(e.getenv("SLURM_ARRAY_JOB_ID"), id), "a": cmp.Or(e.getenv("SLURM_ARRAY_TASK_ID"), "0"),
		"u": e.getenv("SLURM_JOB_USER"), "x": e.getenv("SLURM_JOB_NAME"),
	}
	if err := e.unpackImage(interrupted, p, p.used...); err != nil {
		return err
	}
	s := &step{stepPlan: p, e: e}
	status, err := s.run(context.WithoutCancel(interrupted), e.stepEnvironment(p.export))
	if err != nil {
		return err
	}
	if p.local >= 0 { // a job of salloc is never requeued
		s.awaitLost(interrupted)
	}
	return exitStatus(status)
}

// awaitLost keeps the script from going on, or from failing the job, while a node of the step may be dead. It returns
// when those nodes answer again, or when the job is stopped in order to run again.
func (s *step) awaitLost(interrupted context.Context) {
	ctx, cancel := context.WithTimeout(interrupted, dc.JobRestartLease+2*dc.OpTimeout)
	defer cancel()
	_, _ = chans.Await(ctx, 0, func() error {
		for _, h := range s.lost {
			for h.node != s.local && !isRefusal(h.err) && s.e.runHelper(s.job, h.node, "ping") != nil {
				if !retry.Sleep(ctx, time.Second) {
					break
				}
			}
		}
		return nil
	})
}
