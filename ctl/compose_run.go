package ctl

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/compose-spec/compose-go/v2/types"

	"missingos/ctl/internal/compose"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
)

// keepEndedOneOff is how long other commands leave a job of `run --rm` to the dcctl that has started it.
const keepEndedOneOff = time.Minute

func composeRunCommand() *Command {
	return composeVerb(composeRun, composeRunFlags, &Command{
		Verb: "run", Args: "SERVICE [COMMAND [ARG ...]]", Short: "run one command in a new task of a service",
		Long: "It first starts the services that this one depends on. The task has the service's image, variables, " +
			"volumes, secrets and peers, and publishes no ports. It gets standard input, and a terminal if dcctl's " +
			"input and output are one. Without a terminal, Ctrl-C is passed on, and a third one kills the task. " +
			"See dc-compose-commands(7).",
		Example: "dcctl compose run --rm web ./manage.py migrate\ndcctl compose run --rm --entrypoint sh web",
		Exits:   ", 3 a dependency has failed, otherwise the exit status of the command",
	})
}

func composeRunFlags(fs *flag.FlagSet, o *composeOptions) {
	o.oneOff = &compose.OneOff{}
	composeSessionFlags(fs, o)
	composeDeployFlags(fs, o)
	fs.BoolVar(&o.oneOff.Remove, "rm", false, "remove the job and its anonymous volumes when it has ended")
	fs.BoolVar(&o.oneOff.Detach, "d", false, "print the job's name when it has started, and leave it running")
	fs.BoolVar(&o.oneOff.Detach, "detach", false, "the same as -d")
	fs.BoolVar(&o.oneOff.ServicePorts, "service-ports", false, "publish the service's ports")
	fs.Func("entrypoint", "run this `command` in place of the entry point", func(v string) error {
		o.oneOff.Entrypoint = &v
		return nil
	})
	fs.Func("p", "the project's `name`; only before the word run", func(string) error {
		return errors.New("publish ports with --service-ports, and name the project before the word run")
	})
}

func composeRun(ctx context.Context, c composeCall) error {
	if len(c.args) > 1 && c.args[1] == "--" {
		c.args = slices.Delete(c.args, 1, 2)
	}
	if len(c.args) == 0 || !utf8.ValidString(strings.Join(c.args, " ")) {
		return usagef("compose run needs a service, and takes a command in UTF-8")
	}
	terminal, err := c.terminal.choose(c.onTerminal())
	if err != nil {
		return err
	}
	o := c.oneOff
	o.Command, o.User, o.Workdir, o.Env = c.args[1:], c.process.user, c.process.workdir, c.process.env
	c.args = c.args[:1]

	var p *composeProject
	var dir string
	if err := until(ctx, func() (err error) { p, dir, err = c.submitOneOff(ctx); return err }); err != nil {
		return err
	}
	err = until(ctx, func() error { return c.awaitOneOff(ctx, dir) })
	if err == nil && o.Detach {
		c.printJobName(dir)
		return nil
	}
	if err == nil {
		err = c.attach(ctx, dir, terminal)
	}
	// The job has ended, unless something has failed.
	cleanUp, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupGrace)
	defer cancel()
	if failed := until(cleanUp, func() error { return p.endOneOff(dir, o.Remove) }); failed != nil {
		c.warn(fmt.Sprintf("the job %s is left: %v", filepath.Base(dir), failed))
	}
	return err
}

// submitOneOff brings the dependencies up, and returns the directory of the new job.
func (c composeCall) submitOneOff(ctx context.Context) (p *composeProject, dir string, _ error) {
	p, app, services, err := c.translateForCluster(ctx)
	if err != nil {
		return nil, "", err
	}
	if c.before014 {
		return nil, "", needsFormat014("compose run")
	}
	unlock, err := p.lock(ctx)
	if err != nil {
		return nil, "", err
	}
	defer unlock()
	unpublished := c.args[0]
	if c.oneOff.ServicePorts {
		unpublished = ""
	}
	steps, err := c.prepare(ctx, p, app, services, unpublished)
	if err != nil {
		return nil, "", err
	}
	own := stepOf(steps, c.args[0])
	spec, err := c.oneOff.Spec(p.store, own.spec)
	if err != nil {
		return nil, "", err
	}
	if spec.NoRequeue = c.oneOff.Detach; spec.NoRequeue && c.isBefore015(ctx) {
		spec.NoRequeue = false
		c.warn("until the upgrade is finalized, the command starts again if its node is lost")
	}
	own.onlyWaits = true
	err = c.roll(ctx, p, steps)
	for _, s := range steps {
		if s.action == "updated" || s.action == "restarted" {
			fmt.Fprintf(c.Stderr, "dcctl: the dependency %s was %s\n", s.Name, s.action)
		}
	}
	if err != nil {
		return nil, "", err
	}
	c.warnOfSharing(p, spec)
	if small := withSmallReservation(*spec); spec.HasDisk() && p.plan(ctx, small.YAML()) == nil {
		spec = small // only the disk's node can take it, and the service has its own reservation there
	}
	env := *c.Env
	env.Stdin = bytes.NewReader(spec.YAML())
	if dir, err = env.submit(ctx, "-"); err == nil {
		c.pruneImages(p)
	}
	return p, dir, err
}

// adaptToOneOff applies the flags of `run`, and gives the running services the counts that they have. It returns their
// specs by their names.
func (c composeCall) adaptToOneOff(project *types.Project) (map[string]*jobspec.Spec, error) {
	p, err := openComposeProject(c.Env, project.Name)
	if err != nil {
		return nil, err
	}
	jobs, err := p.serviceJobs(nil)
	if err != nil {
		return nil, err
	}
	live := map[string]*jobspec.Spec{}
	for _, j := range slices.DeleteFunc(jobs, (*composeJob).ended) {
		live[j.service] = j.parsed
		if s, enabled := project.Services[j.service]; enabled && j.Type != "system" {
			s.SetScale(j.Desired)
			project.Services[j.service] = s
		}
	}
	return live, c.oneOff.Override(project, c.args[0])
}

// withSmallReservation keeps the limits. A quota of memory forbids the result.
func withSmallReservation(s jobspec.Spec) *jobspec.Spec {
	s.Limit[work.Memory] = s.MemoryLimit()
	s.Need[work.Memory], s.Need[work.CPU] = min(s.Need[work.Memory], 16), min(s.Need[work.CPU], 10)
	return &s
}

func (c composeCall) warnOfSharing(p *composeProject, oneOff *jobspec.Spec) {
	jobs, _ := p.serviceJobs(nil)
	for _, j := range jobs {
		if shared := compose.SharedDirectories(oneOff, j.parsed); len(shared) > 0 && !j.ended() {
			c.warn(fmt.Sprintf("%s is running, and shares %s with this command as with another machine; for sockets "+
				"or SQLite there, use `dcctl compose exec`, or a disk", j.service, strings.Join(shared, ", ")))
		}
	}
}

// warnOfOneOffs names the running jobs of `run` that write to the exclusive volumes of services that are to run.
func (c composeCall) warnOfOneOffs(p *composeProject, steps []*composeStep) {
	for _, oneOff := range p.liveOneOffs() {
		for _, s := range steps {
			spec, err := jobspec.Parse(s.spec)
			if err != nil || s.Replicas == 0 {
				continue
			}
			if shared := compose.SharedDirectories(oneOff.parsed, spec); len(shared) > 0 {
				c.warn(fmt.Sprintf("the job %s of `run` writes to %s, so %s is not the only writer; end it with "+
					"`dcctl job stop %[1]s`", filepath.Base(oneOff.dir), strings.Join(shared, ", "), s.Name))
			}
		}
	}
}

// liveOneOffs is for warnings, and ignores errors.
func (p *composeProject) liveOneOffs() []*composeJob {
	jobs, _ := p.oneOffs(p.store.Services)
	return slices.DeleteFunc(jobs, (*composeJob).ended)
}

// awaitOneOff returns when the task has started. A detached one may have ended already.
func (c composeCall) awaitOneOff(ctx context.Context, dir string) error {
	defer c.showLine("")
	for began := time.Now(); retry.Sleep(ctx, lookEvery/2); {
		switch task, err := firstTask(c.Env, dir); {
		case err != nil:
			return err
		case task.State == "running", isEnd(task.State) && c.oneOff.Detach && !cannotStart(task):
			return nil
		case isEnd(task.State):
			return fmt.Errorf("the task has %s: %s", task.State, task.Reason)
		case time.Since(began) > c.waitTimeout():
			return fmt.Errorf("the task has not started in %v (--wait-timeout): %s", c.waitTimeout(),
				strings.TrimSpace(whyOf(dir)))
		case time.Since(began) > whyAfter:
			why, _, _ := strings.Cut(whyOf(dir), "\n")
			c.showLine(why)
		}
	}
	return ctx.Err()
}

func cannotStart(t taskResult) bool { return t.Exit == nil || *t.Exit == 126 || *t.Exit == 127 }

// endOneOff does not mind if `down` has removed the job.
func (p *composeProject) endOneOff(dir string, remove bool) error {
	err := killJob(dir)
	if err == nil && remove {
		err = os.Remove(dir)
	}
	if _, missing := os.Stat(dir); err != nil && !errors.Is(missing, os.ErrNotExist) {
		return err
	}
	if !remove {
		return nil
	}
	return os.RemoveAll(p.store.Local(p.store.OneOffVolumes(filepath.Base(dir))))
}

// oneOffs lists the jobs of `run` for some services.
func (p *composeProject) oneOffs(services []string) (jobs []*composeJob, _ error) {
	entries, err := os.ReadDir(p.jobs)
	if err != nil {
		return nil, err
	}
	for _, service := range services {
		for _, e := range entries {
			if !compose.IsOneOff(e.Name(), p.name, service, os.Geteuid()) {
				continue
			}
			if j, err := p.jobNamed(service, e.Name()); err != nil {
				return nil, err
			} else if j != nil && j.ours {
				jobs = append(jobs, j)
			}
		}
	}
	return jobs, nil
}

// sweepOneOffs removes the ended jobs of `run --rm` that were detached, or whose dcctl was killed.
func (p *composeProject) sweepOneOffs() error {
	jobs, err := p.oneOffs(p.store.Services)
	for _, j := range jobs {
		var status struct{ Ended time.Time }
		if j.ended() && j.parsed.Env[compose.RemoveVariable] != "" && readStatus(j.dir+"/status", &status) == nil &&
			time.Since(status.Ended) > keepEndedOneOff {
			err = errors.Join(err, p.endOneOff(j.dir, true))
		}
	}
	return err
}
