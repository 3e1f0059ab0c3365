package ctl

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"missingos/ctl/internal/compose"
)

func composeControlCommands() []*Command {
	const (
		asTheyAre = "It does not apply changes of the file; `up` does. Only files in volumes are kept."
		exits     = ", 3 a service has failed, or is not ready in time"
	)
	return []*Command{
		composeVerb(composeStop, composeTimeoutFlags, &Command{
			Verb: "stop", Args: "[SERVICE ...]", Short: "stop services, and keep their jobs for `start`",
			Long:    "Services stop before those that they depend on. Only files in volumes are kept.",
			Example: "dcctl compose stop worker",
		}),
		composeVerb(composeStart, composeWaitFlags, &Command{
			Verb: "start", Args: "[SERVICE ...]", Short: "start stopped services, and those that they depend on",
			Long: asTheyAre, Example: "dcctl compose start worker", Exits: exits,
		}),
		composeVerb(composeRestart, func(fs *flag.FlagSet, o *composeOptions) {
			composeWaitFlags(fs, o)
			composeTimeoutFlags(fs, o)
			fs.BoolVar(&o.noDeps, "no-deps", false, "do not restart the services that depend on these")
		}, &Command{
			Verb: "restart", Args: "[SERVICE ...]", Short: "replace the tasks of services",
			Long:    "It also restarts those whose depends_on has restart: true for one of them. " + asTheyAre,
			Example: "dcctl compose restart web", Exits: exits,
		}),
		composeVerb(composePull, func(fs *flag.FlagSet, o *composeOptions) {
			fs.StringVar(&o.pull, "policy", "always", "pull images `always`, or only if missing")
			fs.BoolVar(&o.includeDeps, "include-deps", false, "also pull for the services that these depend on")
			fs.BoolVar(&o.ignoreFailures, "ignore-pull-failures", false, "only warn of an image that cannot be pulled")
			fs.BoolVar(&o.plainHTTP, "plain-http", false, "speak to registries without TLS")
			fs.BoolVar(&o.quiet, "q", false, "do not list the images")
			fs.BoolVar(&o.quiet, "quiet", false, "the same as -q")
		}, &Command{
			Verb: "pull", Args: "[SERVICE ...]", Short: "pull the newest images of services",
			Long:    "Running services keep their images until the next `up`.",
			Example: "dcctl compose pull && dcctl compose up -d",
		}),
	}
}

func composeTimeoutFlags(fs *flag.FlagSet, o *composeOptions) {
	fs.IntVar(&o.killSeconds, "t", -1, "kill a task after these `seconds`, if that is before its stop_grace_period")
	fs.IntVar(&o.killSeconds, "timeout", -1, "the same as -t, in `seconds`")
}

// withSteps locks the project, and calls do with a step for each service that has a job, after its dependencies.
// It replaces each sidecar among the arguments by its host.
func (c *composeCall) withSteps(ctx context.Context, stops bool, do func(*composeProject, []*composeStep) error) error {
	name := c.source.Name
	file, _, err := compose.Load(ctx, c.source)
	if err == nil {
		name = file.Name
	} else if !c.hasOnlyName() {
		return err
	}
	p, err := openComposeProject(c.Env, name)
	if err != nil {
		return err
	}
	lock := p.lock
	if stops {
		lock = p.lockIfFree
	}
	unlock, err := lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	if err := c.nameHosts(p, stops); err != nil {
		return err
	}
	jobs, err := p.serviceJobs(nil)
	if err != nil {
		return err
	}
	roles, profiles := p.store.Roles, c.source.Profiles
	if file != nil && (!c.hasOnlyName() || p.store.CameFrom(file)) {
		roles, profiles = p.store.RolesIn(file), file.Profiles
	} else if len(profiles) == 0 {
		profiles = strings.Split(os.Getenv("COMPOSE_PROFILES"), ",")
	}
	p.roles, p.profiles = roles, profiles
	return do(p, orderSteps(jobs, roles, profiles))
}

// hasOnlyName is true for -p without -f. A Compose file that is found then may be another project's.
func (c composeCall) hasOnlyName() bool { return c.source.Name != "" && len(c.source.Files) == 0 }

// orderSteps leaves out the dependencies on services without a job, and one that would close a cycle.
func orderSteps(jobs []*composeJob, roles map[string]compose.Role, profiles []string) (steps []*composeStep) {
	left := map[string]*composeJob{}
	for _, j := range jobs {
		left[j.service] = j
	}
	var add func(service string)
	add = func(service string) {
		j := left[service]
		if j == nil {
			return
		}
		delete(left, service)
		s := &compose.Service{Name: service, Job: filepath.Base(j.dir), Replicas: j.Desired}
		role, known := roles[service]
		s.Awaited = !known && j.Phase == "succeeded" // release 0.13 has started it, perhaps as a migration
		if role.NoReplicas && j.ended() {
			s.Replicas = 0
		}
		for _, d := range role.DependsOn {
			add(d.Service)
			if other := stepOf(steps, d.Service); other != nil {
				other.Awaited = other.Awaited || d.Condition == compose.Completed
				s.DependsOn = append(s.DependsOn, d)
			}
		}
		disabled := !role.IsEnabled(profiles)
		steps = append(steps, &composeStep{Service: s, spec: j.spec, keepsSpec: true, disabled: disabled})
	}
	for _, j := range jobs {
		add(j.service)
	}
	return steps
}

// names tells whether the arguments stand for a service. None stand for all.
func (c composeCall) names(service string) bool {
	return len(c.args) == 0 || slices.Contains(c.args, service)
}

// selects is names for the commands that start tasks. Those act on a disabled service only if it is named.
func (c composeCall) selects(s *composeStep) bool {
	return c.names(s.Name) && (len(c.args) > 0 || !s.disabled)
}

func composeStop(ctx context.Context, c composeCall) error {
	return c.withSteps(ctx, true, func(p *composeProject, steps []*composeStep) error {
		steps = slices.DeleteFunc(steps, func(s *composeStep) bool { return !c.names(s.Name) })
		slices.Reverse(steps)
		for _, s := range steps {
			if err := c.stopService(ctx, p, s.Name); err != nil {
				return err
			}
			s.action = "stopped"
		}
		for _, j := range p.liveOneOffs() {
			if name := filepath.Base(j.dir); c.names(j.service) {
				c.warn(fmt.Sprintf("the job %s of `run` goes on; end it with `dcctl job stop %[1]s`", name))
			}
		}
		return c.printSteps(steps)
	})
}

func (c composeCall) stopService(ctx context.Context, p *composeProject, service string) error {
	j, err := p.job(service)
	if err != nil || j == nil {
		return err
	} else if j.ended() {
		return p.stopJob(ctx, j)
	}
	c.showLine("stopping " + service)
	defer c.showLine("")
	if c.killSeconds >= 0 && float64(c.killSeconds) < j.parsed.Grace.Seconds() {
		graceful, cancel := context.WithTimeout(ctx, time.Duration(c.killSeconds)*time.Second)
		defer cancel()
		if err := p.stopJob(graceful, j); !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
		if err := tellJob(j.dir, "kill"); err != nil {
			return err
		}
	}
	return p.stopJob(ctx, j)
}

func composeStart(ctx context.Context, c composeCall) error {
	return c.withSteps(ctx, false, func(p *composeProject, steps []*composeStep) error {
		if len(steps) == 0 {
			return fmt.Errorf("the project %s has no jobs; make them with `dcctl compose up`", p.name)
		}
		wanted := map[string]bool{}
		for _, s := range slices.Backward(steps) {
			wanted[s.Name] = wanted[s.Name] || c.selects(s)
			s.Awaited = s.Awaited && !slices.Contains(c.args, s.Name) // it runs again if it is named
			for _, d := range s.DependsOn {
				needed := d.Required || !stepOf(steps, d.Service).disabled
				wanted[d.Service] = wanted[d.Service] || wanted[s.Name] && needed
			}
		}
		missing, doubtful := c.withoutJobs(p, steps, wanted)
		err := c.rollAndPrint(ctx, p, slices.DeleteFunc(steps, func(s *composeStep) bool { return !wanted[s.Name] }))
		if len(doubtful) > 0 {
			c.warn(fmt.Sprintf("the project %s has no job for %s, which stays down; if it is to run, make it with "+
				"`dcctl compose up`", p.name, strings.Join(doubtful, ", ")))
		}
		if err == nil && len(missing) > 0 {
			err = fmt.Errorf("the project %s has no job for %s, which stays down; make it with `dcctl compose up`",
				p.name, strings.Join(missing, ", "))
		}
		return err
	})
}

// withoutJobs lists the services that `start` would start, but whose jobs have been removed or were never made. It
// leaves out one that was only to complete before others, which are there. The doubtful ones may be meant to have no
// job: release 0.15 has not recorded that.
func (c composeCall) withoutJobs(
	p *composeProject, steps []*composeStep, wanted map[string]bool,
) (missing, doubtful []string) {
	needed, completed := map[string]bool{}, map[string]bool{}
	for _, s := range steps {
		for _, d := range p.roles[s.Name].DependsOn {
			needed[d.Service] = needed[d.Service] || wanted[s.Name] && d.Required
			completed[d.Service] = completed[d.Service] || d.Condition == compose.Completed
		}
	}
	for _, service := range p.store.Services {
		role := p.roles[service]
		selected := needed[service] || len(c.args) == 0 && role.IsEnabled(p.profiles)
		switch {
		case !selected || role.NoReplicas || completed[service] || stepOf(steps, service) != nil:
		case role.HasReplicas:
			missing = append(missing, service)
		default:
			doubtful = append(doubtful, service)
		}
	}
	return missing, doubtful
}

func composeRestart(ctx context.Context, c composeCall) error {
	return c.withSteps(ctx, false, func(p *composeProject, all []*composeStep) error {
		var steps []*composeStep
		for _, s := range all {
			// As in Docker, only a dependency with restart: true is waited for.
			s.DependsOn = slices.DeleteFunc(s.DependsOn, func(d compose.Dependency) bool {
				return !d.Restart || stepOf(steps, d.Service) == nil
			})
			if c.selects(s) || len(s.DependsOn) > 0 && !c.noDeps && !s.disabled {
				s.mustRestart, steps = true, append(steps, s)
			}
		}
		for i := len(steps) - 1; i >= 0 && c.killSeconds >= 0; i-- { // a rolling restart has the spec's grace
			if err := c.stopService(ctx, p, steps[i].Name); err != nil {
				return err
			}
		}
		return c.rollAndPrint(ctx, p, steps)
	})
}

func composePull(ctx context.Context, c composeCall) error {
	if c.pull != "always" && c.pull != "missing" {
		return usagef("--policy takes always or missing")
	}
	c.noDeps = !c.includeDeps
	_, selected, err := c.load(ctx)
	if err != nil {
		return err
	}
	t, pulled := &table{columns: []string{"service", "image"}}, map[string]string{}
	var failed error
	for _, name := range selected.ServiceNames() {
		s := selected.Services[name]
		if s.Image == "" || strings.HasPrefix(s.Image, "/") || s.PullPolicy == "never" || s.PullPolicy == "build" {
			continue
		}
		if pulled[s.Image] == "" {
			o := pullOptions{PlainHTTP: c.plainHTTP, Policy: pullPolicies[c.pull]}
			image, err := pullImage(ctx, c.Env, s.Image, o)
			if ctx.Err() != nil {
				return ctx.Err()
			} else if err != nil {
				fmt.Fprintf(c.Stderr, "dcctl: services.%s.image: %s\n", name, explain(c.Env, err))
				failed = exitError(ExitFailed)
				continue
			}
			pulled[s.Image] = image.Ref
		}
		t.rows = append(t.rows, []string{name, pulled[s.Image]})
	}
	if c.ignoreFailures {
		failed = nil
	}
	if c.quiet {
		return failed
	}
	return cmp.Or(t.print(c.Stdout, c.JSON), failed)
}
