package slurm

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
)

// The script of a job that srun submits waits for the step's exit status, and exits with that. srun sends it through a
// link, whose helper writes to a FIFO. So the script also learns when srun has died.
const (
	awaitScript = "#!/bin/sh\nexec srun " + jobspec.SrunHelper + " await\n"
	resultFIFO  = "result"
	// srunTimeout is how long that script waits for srun to appear.
	srunTimeout = time.Minute
)

// A jobUse is what srun or salloc does with its job. It returns the job's exit status. ended is cancelled when the job
// has ended.
type jobUse func(ended context.Context, j submitted) (status int, err error)

// runAsJob submits a job that lasts while it is used.
func (e *Env) runAsJob(interrupted context.Context, p *stepPlan, use jobUse) error {
	if p.terminal && max(p.tasks, p.tasksPerNode) > 1 {
		return errors.New("--pty is supported only with one task")
	}
	r := p.request
	r.name, r.script, r.command = cmp.Or(r.name, filepath.Base(p.argv[0])), awaitScript, p.argv[0]
	r.stdin, r.stdout, r.stderr, r.appends, r.noRequeue = "", "", "", false, true
	var j submitted
	_, err := chans.Await(interrupted, dc.OpTimeout, func() (err error) {
		j, err = e.submit(interrupted, &r)
		return err
	})
	if err != nil {
		return fmt.Errorf("%s: %w", "Unable to allocate resources", err)
	}
	release := e.watcher.add(linkAddress{Job: j.name})
	defer func() { release() }()
	ended, end := context.WithCancelCause(context.WithoutCancel(interrupted))
	defer end(nil)
	go func() { end(e.awaitEnd(ended, j)) }()
	status, err := e.runInNewJob(interrupted, ended, p, j, use)
	if err != nil || interrupted.Err() != nil {
		bounded, cancel := context.WithTimeout(context.WithoutCancel(interrupted), dc.OpTimeout)
		defer cancel()
		_, failed := chans.Await(bounded, 0, func() error { return e.control(j.name, "stop") })
		if failed != nil {
			e.warnf("job %d could not be stopped: %v", j.id, failed)
			release = func() {} // so the watcher tries again
		}
	}
	if errors.Is(err, errJobEnded) {
		retry.Sleep(ended, dc.OpTimeout)
		return cmp.Or(context.Cause(ended), err)
	}
	return cmp.Or(err, error(exitStatus(status)))
}

// awaitEnd returns an error that says how a job has ended.
func (e *Env) awaitEnd(ctx context.Context, j submitted) error {
	var text []byte
	if err := e.persist(ctx, j.name+"/wait", func(f *os.File) (err error) {
		text, err = io.ReadAll(f)
		return err
	}); err != nil {
		return err
	}
	return fmt.Errorf("job %d has ended: %s", j.id, strings.ReplaceAll(strings.TrimSpace(string(text)), "\n", "; "))
}

// runInNewJob waits for a job and uses it.
func (e *Env) runInNewJob(interrupted, ended context.Context, p *stepPlan, j submitted, use jobUse) (int, error) {
	if err := e.awaitAllocation(interrupted, p, j); err != nil {
		return 0, err
	}
	id, login := strconv.FormatUint(j.id, 10), strconv.Itoa(os.Getuid())
	if u, err := user.LookupId(login); err == nil {
		login = u.Username
	}
	p.names = map[string]string{"j": id, "A": id, "a": "0", "u": login, "x": p.spec.Sbatch.Name}
	var result link
	_, err := chans.Await(interrupted, 0, func() (err error) {
		result, err = e.connect(j.name, 0, "result")
		return err
	})
	if err = cmp.Or(err, interrupted.Err()); err != nil {
		return 0, err
	}
	defer result.Close()
	status, err := use(ended, j)
	if err != nil || interrupted.Err() != nil {
		return status, err
	}
	// Once the job has ended, sacct shows its result. If it has ended for another cause, that is worth telling.
	_, _ = fmt.Fprintln(result, status)
	select {
	case <-ended.Done():
	case <-interrupted.Done():
	case <-time.After(resumeTimeout): // the status may have to wait for a daemon
	}
	own := fmt.Sprintf("exit %d: exit status %[1]d", status)
	if how := context.Cause(ended); how != nil && status != 0 && !strings.HasSuffix(how.Error(), own) {
		e.report(how)
	}
	return status, nil
}

// openTerminal runs the command of srun --pty on the job's first node.
func (e *Env) openTerminal(interrupted context.Context, p *stepPlan) (status int, err error) {
	mount, _ := e.Mount() // it has been found
	args := append([]string{"terminal", mount, p.chdir, strings.Join(p.hosts, ",")}, p.argv...)
	if err := e.unpackImage(interrupted, p, 0); err != nil {
		return 0, err
	}
	var l link
	_, err = chans.Await(interrupted, 0, func() (err error) {
		l, err = e.detach(p.job, 0, p.container.around("pty")...)
		return err
	})
	if err != nil && (!errors.Is(err, errors.ErrUnsupported) || p.container.Image != "") {
		return 0, err
	}
	if l != nil {
		defer l.Close()
	}
	return e.Terminal(interrupted, p.job, helperCommand(args...), l)
}

// awaitAllocation gives the step all of a job, once that runs.
func (e *Env) awaitAllocation(interrupted context.Context, p *stepPlan, j submitted) error {
	var spec *jobspec.Spec
	err := e.persist(interrupted, j.name+"/spec.yaml", func(f *os.File) error {
		text, err := io.ReadAll(f)
		if err == nil {
			spec, err = jobspec.ParseKept(text, false)
		}
		return err
	})
	if err != nil {
		return err
	}
	queued := time.AfterFunc(time.Second, func() { p.inform(e, "job %d queued and waiting for resources", j.id) })
	hosts, err := e.awaitNodes(interrupted, j.name, spec.Sbatch.Nodes)
	if told := !queued.Stop(); err != nil {
		return err
	} else if told {
		p.inform(e, "job %d has been allocated resources", j.id)
	}
	p.spec = spec
	p.jobShare, p.ranks, p.local = &jobShare{job: j.name, hosts: hosts}, spec.Sbatch.Layout(), -1
	for node := range hosts {
		p.used = append(p.used, node)
	}
	p.jobShare.gpus = int(spec.Need[work.GPU])
	counts, _ := p.planGPUs(p.stepOptions, p.ranks) // the job was made for them
	for _, count := range counts {
		p.taken = append(p.taken, firstGPUs(count))
	}
	return nil
}

// awaitResult is the script of a job that srun has submitted.
func (e *Env) awaitResult(ctx context.Context) error {
	waiting, cancel := context.WithTimeout(ctx, srunTimeout)
	defer cancel()
	var fifo *os.File
	_, err := chans.Await(waiting, 0, func() (err error) {
		fifo, err = e.openFIFO(resultFIFO, os.O_RDONLY)
		return err
	})
	if err == nil {
		line, _ := bufio.NewReader(fifo).ReadString('\n')
		if status, err := strconv.Atoi(strings.TrimSpace(line)); err == nil {
			return exitStatus(status)
		}
	}
	if e.control(e.getenv("DC_JOB"), "stop") == nil {
		retry.Sleep(ctx, dc.OpTimeout) // until SIGTERM, so that the job counts as cancelled
	}
	return errors.New("the srun that submitted this job has gone")
}

func (e *Env) passResult() error {
	fifo, err := e.openFIFO(resultFIFO, os.O_WRONLY)
	if err != nil {
		return err
	}
	defer fifo.Close()
	_, err = io.Copy(fifo, e.Stdin)
	return err
}

// runOnTerminal becomes the command of srun --pty. It is no step, so it can start steps on all cores.
func (e *Env) runOnTerminal(mount, dir, nodes string, command []string) error {
	n := &nodeStep{e: e, launch: launch{Mount: mount, Dir: dir, Umask: 0o022, Inherit: true, Command: command}}
	if mask, ok := jobspec.ParseUmask(e.getenv(jobspec.UmaskVariable)); ok {
		n.Umask = mask
	}
	env, err := n.enterDir()
	if err = cmp.Or(err, e.setLimits()); err != nil {
		return err
	}
	e.Environ = nil
	e.setenv(append(env, nodeListVariables(strings.Split(nodes, ","))...)...)
	e.setenv(ownTaskPID())
	command = n.Command // an image may have put its entrypoint first
	program, err := exec.LookPath(command[0])
	if err == nil || errors.Is(err, exec.ErrDot) {
		err = unix.Exec(program, command, e.Environ)
	}
	return e.cannotExecute(command[0], err)
}
