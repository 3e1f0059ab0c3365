package ctl

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"missingos/ctl/internal/compose"
	"missingos/ctl/internal/pull"
)

var pullPolicies = map[string]pull.Policy{"always": pull.Always, "missing": pull.IfMissing, "never": pull.Never}

func composeUpFlags(fs *flag.FlagSet, o *composeOptions) {
	fs.BoolVar(&o.detach, "d", false, "return when the services have started")
	fs.BoolVar(&o.detach, "detach", false, "the same as -d")
	fs.BoolVar(&o.wait, "wait", false, "return when the services are up to date and ready")
	fs.IntVar(&o.waitSeconds, "wait-timeout", 300, "give up on a service that makes no progress for these `seconds`")
	fs.BoolVar(&o.removeOrphans, "remove-orphans", false, "remove the jobs of services that have left the file")
	fs.StringVar(&o.pull, "pull", "", "pull images `always`, if missing, or never, whatever pull_policy says")
	fs.BoolVar(&o.plainHTTP, "plain-http", false, "speak to registries without TLS")
	fs.BoolFunc("disks", "make new named volumes disks; the project remembers it until --disks=false",
		func(text string) error {
			on, err := strconv.ParseBool(text)
			o.disks = &on
			return err
		})
}

func composeUp(ctx context.Context, c composeCall) error {
	if _, known := pullPolicies[cmp.Or(c.pull, "missing")]; !known || c.waitSeconds < 1 {
		return usagef("--pull takes always, missing or never, and --wait-timeout a number above 0")
	}
	app, services, err := c.translate(ctx)
	if err != nil {
		return err
	}
	p, err := openComposeProject(c.Env, app.Name)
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
	jobs, err := p.jobsOf(names)
	if err == nil {
		err = p.printLogs(ctx, jobs, true)
	}
	if ctx.Err() != nil {
		fmt.Fprintln(c.Stderr, "stopping the services")
		for _, j := range slices.Backward(jobs) {
			err = cmp.Or(tellJob(j.dir, "stop"), err)
		}
	}
	return err
}

// deploy checks all that it can before it changes anything that a running task uses.
func (c composeCall) deploy(
	ctx context.Context, p *composeProject, app *compose.App, services []*compose.Service,
) error {
	unlock, err := p.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	if err := p.checkNames(services); err != nil {
		return err
	}
	app.Disks = c.disks
	changes, err := p.store.Prepare(app, services)
	if err != nil {
		return err
	}
	c.warn(changes.Warnings...)
	if err := c.pullImages(ctx, services); err != nil {
		return err
	}
	if err := changes.CreateSecrets(); err != nil {
		return err
	}
	specs, err := p.checkSpecs(ctx, services)
	if err != nil {
		return err
	}
	progress := newProgressLine(c.Env)
	err = changes.Apply(func(done, total int) error {
		progress.show(done, total, "files copied")
		return ctx.Err()
	})
	if progress.clear(); err != nil {
		return err
	}
	if err := c.handleOrphans(ctx, p, app); err != nil {
		return err
	}
	return c.roll(ctx, p, services, specs)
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
	pulled := map[string]pulledImage{}
	for _, s := range services {
		if s.Replicas == 0 || strings.HasPrefix(s.Image, "/") {
			continue
		}
		image, known := pulled[s.Image]
		if !known {
			var err error
			o := pullOptions{PlainHTTP: c.plainHTTP, Policy: pullPolicies[cmp.Or(c.pull, s.PullPolicy)]}
			image, err = pullImage(ctx, c.Env, s.Image, o)
			if ctx.Err() != nil {
				return ctx.Err()
			} else if err != nil {
				refusals = append(refusals, fmt.Sprintf("services.%s.image: %s", s.Name, explain(c.Env, err)))
				continue
			}
			pulled[s.Image] = image
		}
		c.warn(s.UseImage(image.Ref, image.Config.Volumes)...)
	}
	return refusals.OrNil()
}

// checkSpecs has the cluster check the specs, and returns them by service.
func (p *composeProject) checkSpecs(ctx context.Context, services []*compose.Service) (map[string][]byte, error) {
	var refusals compose.Refusals
	specs := map[string][]byte{}
	for _, s := range services {
		if s.Replicas == 0 {
			continue
		}
		text, err := s.Spec()
		if specs[s.Name] = text; err == nil {
			env := *p.Env
			env.Stdin = bytes.NewReader(text)
			_, err = env.sendSpec(ctx, "jobs/plan", "-")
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
