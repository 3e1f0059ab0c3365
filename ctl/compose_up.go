package ctl

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/ctl/internal/compose"
	"missingos/ctl/internal/pull"
	"missingos/scheduler/jobspec"
)

const defaultWaitSeconds = 300

var pullPolicies = map[string]pull.Policy{"always": pull.Always, "missing": pull.IfMissing, "never": pull.Never}

func composeUpFlags(fs *flag.FlagSet, o *composeOptions) {
	fs.BoolVar(&o.detach, "d", false, "return when the services have started")
	fs.BoolVar(&o.detach, "detach", false, "the same as -d")
	fs.BoolVar(&o.wait, "wait", false, "return when the services are up to date and ready")
	fs.BoolVar(&o.forceRecreate, "force-recreate", false, "replace the tasks of the named services, changed or not")
	o.scale = map[string]int{}
	fs.Func("scale", "run this many tasks, as `SERVICE=NUMBER`; may be repeated", func(text string) error {
		service, number, _ := strings.Cut(text, "=")
		replicas, err := strconv.ParseUint(number, 10, 31)
		if err != nil {
			return errors.New("want SERVICE=NUMBER")
		}
		o.scale[service] = int(replicas)
		return nil
	})
	composeDeployFlags(fs, o)
}

func composeWaitFlags(fs *flag.FlagSet, o *composeOptions) {
	fs.BoolVar(&o.wait, "wait", false, "return when the services are ready")
	composeWaitTimeoutFlag(fs, o)
}

func composeWaitTimeoutFlag(fs *flag.FlagSet, o *composeOptions) {
	fs.Func("wait-timeout", "give up on a service that makes no progress for these `seconds` "+
		"(default 300, or as long as its health check allows)", func(text string) error {
		seconds, err := strconv.ParseInt(text, 0, 64)
		if err != nil || seconds < 1 {
			return errors.New("want a number above 0")
		}
		o.waitSeconds = int(min(seconds, math.MaxInt32))
		return nil
	})
}

func (o *composeOptions) waitTimeout() time.Duration {
	return time.Duration(cmp.Or(o.waitSeconds, defaultWaitSeconds)) * time.Second
}

// composeDeployFlags are those of up and run.
func composeDeployFlags(fs *flag.FlagSet, o *composeOptions) {
	composeWaitTimeoutFlag(fs, o)
	fs.BoolVar(&o.noDeps, "no-deps", false, "do not start, update or wait for the services that these depend on")
	fs.BoolVar(&o.removeOrphans, "remove-orphans", false, "remove the jobs of services that have left the file")
	fs.StringVar(&o.pull, "pull", "", "pull images `always`, if missing, or never, whatever pull_policy says")
	fs.BoolVar(&o.build, "build", false, "build the images first, also those that exist")
	fs.BoolVar(&o.noBuild, "no-build", false, "build no image, not even a missing one")
	fs.BoolVar(&o.plainHTTP, "plain-http", false, "speak to registries without TLS")
	fs.BoolVar(&o.trustFiles, "trust-files", false, "copy changed files even if they may be outdated")
	fs.BoolFunc("disks", "make new named volumes disks; the project remembers it until --disks=false",
		func(text string) error {
			on, err := strconv.ParseBool(text)
			o.disks = &on
			return err
		})
}

// translateForCluster is translate for the commands that submit specs.
func (c composeCall) translateForCluster(
	ctx context.Context,
) (p *composeProject, app *compose.App, services []*compose.Service, err error) {
	if _, known := pullPolicies[cmp.Or(c.pull, "missing")]; !known {
		return nil, nil, nil, usagef("--pull takes always, missing or never")
	}
	if c.build && c.noBuild {
		return nil, nil, nil, usagef("--build and --no-build exclude each other")
	}
	c.before014 = c.isBefore014(ctx)
	if app, services, err = c.translate(ctx); err == nil {
		p, err = openComposeProject(c.Env, app.Name)
	}
	return p, app, services, err
}

func composeUp(ctx context.Context, c composeCall) error {
	p, app, services, err := c.translateForCluster(ctx)
	if err != nil {
		return err
	}
	if err := c.deploy(ctx, p, app, services); err != nil || c.detach || c.wait {
		return err
	}
	var names []string
	for _, s := range services {
		if s.Replicas > 0 {
			names = append(names, s.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	jobs, err := p.serviceJobs(names)
	if err == nil {
		err = p.printLogs(ctx, jobs, true, nil)
	}
	if ctx.Err() != nil {
		fmt.Fprintln(c.Stderr, "stopping the services")
		for _, j := range slices.Backward(jobs) {
			err = cmp.Or(tellJob(j.dir, "stop"), err)
		}
	}
	return err
}

func (c composeCall) deploy(
	ctx context.Context, p *composeProject, app *compose.App, services []*compose.Service,
) error {
	unlock, err := p.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	steps, err := c.prepare(ctx, p, app, services, "")
	if err != nil {
		return err
	}
	return c.rollAndPrint(ctx, p, steps)
}

// prepare gets the images, and writes the files and secrets. It checks all that it can before it changes anything that
// a running task uses. The ports of the service unpublished, if one is named, are not going to be published.
func (c composeCall) prepare(
	ctx context.Context, p *composeProject, app *compose.App, services []*compose.Service, unpublished string,
) (steps []*composeStep, _ error) {
	withJobs := withoutSidecars(services)
	if err := p.checkNames(withJobs); err != nil {
		return nil, err
	}
	app.Disks, app.TrustFiles, app.NamedByCaller = c.disks, c.trustFiles, c.source.NamesProject()
	changes, err := p.store.Prepare(app, services)
	if err != nil {
		return nil, err
	}
	c.warn(changes.Warnings...)
	if err := c.pullImages(ctx, services); err != nil {
		return nil, err
	}
	if err := changes.CreateSecrets(); err != nil {
		return nil, err
	}
	specs, err := p.checkSpecs(ctx, withJobs, unpublished)
	if err != nil {
		return nil, err
	}
	progress := newProgressLine(c.Env)
	err = changes.Apply(func(done, total int) error {
		progress.show(done, total, "files copied")
		return ctx.Err()
	})
	if progress.clear(); err != nil {
		return nil, err
	}
	if err := c.handleOrphans(ctx, p, app); err != nil {
		return nil, err
	}
	if err := p.sweepOneOffs(); err != nil {
		c.warn("ended jobs of `run --rm` were not removed: " + err.Error())
	}
	named := func(s *compose.Service) bool { return c.names(s.Name) }
	for _, s := range withJobs {
		forced := c.forceRecreate && (named(s) || slices.ContainsFunc(s.Sidecars, named))
		steps = append(steps, &composeStep{Service: s, spec: specs[s.Name], mustRestart: forced})
	}
	return steps, nil
}

// checkNames keeps a project from updating a job that only happens to have the name of one of its own.
func (p *composeProject) checkNames(services []*compose.Service) error {
	var refusals compose.Refusals
	for _, s := range services {
		if j, err := p.job(s.Name); err != nil {
			return err
		} else if j != nil && !j.ours && (!j.ended() || j.spec == nil) {
			refusals = append(refusals, fmt.Sprintf("services.%s: the job %s is not of this project, or is another "+
				"user's; choose another name with -p", s.Name, s.Job))
		}
	}
	return refusals.OrNil()
}

func (c composeCall) pullImages(ctx context.Context, services []*compose.Service) error {
	var refusals compose.Refusals
	pulled, err := c.buildImages(ctx, services)
	if err != nil {
		return err
	}
	for _, s := range services {
		if s.Replicas == 0 || strings.HasPrefix(s.Image, "/") {
			continue
		}
		image, known := pulled[s.Image]
		if !known {
			var err error
			o := pullOptions{PlainHTTP: c.plainHTTP, Policy: c.pullPolicy(s)}
			image, err = pullImage(ctx, c.Env, s.Image, o)
			if ctx.Err() != nil {
				return ctx.Err()
			} else if err != nil {
				refusals = append(refusals, fmt.Sprintf("services.%s.image: %s", s.Name, explain(c.Env, err)))
				continue
			}
			pulled[s.Image] = image
		}
		s.UseImageCheck(image.Health)
		c.warn(s.UseImage(image.Ref, image.Config.Volumes)...)
	}
	return refusals.OrNil()
}

func (c composeCall) pullPolicy(s *compose.Service) pull.Policy {
	if policy, known := pullPolicies[cmp.Or(c.pull, s.PullPolicy)]; known {
		return policy
	}
	return pull.Never // it is build
}

// checkSpecs has the cluster check the specs, and returns them by service.
func (p *composeProject) checkSpecs(
	ctx context.Context, services []*compose.Service, unpublished string,
) (map[string][]byte, error) {
	var refusals compose.Refusals
	specs := map[string][]byte{}
	for _, s := range services {
		if s.Replicas == 0 {
			continue
		}
		var plan string
		text, err := s.Spec()
		if specs[s.Name] = text; err == nil {
			plan, err = p.withStreams(bytes.NewReader(text), nil).sendSpec(ctx, "jobs/plan", "-")
		}
		for line := range strings.Lines(plan) {
			if why, ok := strings.CutPrefix(line, warningPrefix+jobspec.LowPortWarning); ok && s.Name != unpublished {
				refusals = append(refusals, fmt.Sprintf("services.%s.ports: %s", s.Name, strings.TrimSpace(why)))
			}
		}
		if errors.Is(err, context.Canceled) {
			return nil, err
		} else if err != nil {
			refusals = append(refusals, fmt.Sprintf("services.%s: %s", s.Name, explain(p.Env, err)))
		}
	}
	return specs, refusals.OrNil()
}

// handleOrphans deals with the jobs of services that the file no longer has.
func (c composeCall) handleOrphans(ctx context.Context, p *composeProject, app *compose.App) error {
	jobs, err := p.jobsOf(nil)
	jobs = slices.DeleteFunc(jobs, func(j *composeJob) bool { return slices.Contains(app.Defined, j.service) })
	if err != nil || c.removeOrphans {
		return cmp.Or(err, p.removeJobs(ctx, jobs, &table{}))
	}
	for _, j := range jobs {
		c.warn(fmt.Sprintf("the file no longer has the service %s; remove its job with --remove-orphans", j.service))
	}
	return nil
}
