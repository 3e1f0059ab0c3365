package ctl

import (
	"context"
	"flag"
	"fmt"
	"path"
	"reflect"

	"github.com/compose-spec/compose-go/v2/graph"
	"github.com/compose-spec/compose-go/v2/types"

	"missingos/ctl/internal/compose"
	"missingos/ctl/internal/pull"
	"missingos/srv/dc/chans"
)

func composeBuildCommand() *Command {
	return composeVerb(composeBuild, func(fs *flag.FlagSet, o *composeOptions) {
		o.building.add(fs)
		fs.BoolVar(&o.includeDeps, "with-dependencies", false, "also build the services that these depend on")
	}, &Command{
		Verb: "build", Args: "[SERVICE ...]", Short: "build the images of services",
		Long: "It builds as `dcctl image build` does. An image has the name in the key image, or else " +
			"PROJECT-SERVICE. Running services keep their images until the next `up`.",
		Example: "dcctl compose build --pull web && dcctl compose up -d",
	})
}

// endingAfterBuilds gives a command that was interrupted during a build the time to remove its job.
func endingAfterBuilds(commands []*Command) []*Command {
	for _, c := range commands {
		run := c.Run
		c.Run = func(ctx context.Context, env *Env, opts any, args []string) error {
			err := run(ctx, env, opts, args)
			if running := &opts.(*composeOptions).building.running; ctx.Err() != nil {
				_, _ = chans.Await(ctx, cleanupGrace, func() error {
					running.Lock()
					defer running.Unlock()
					return nil
				})
			}
			return err
		}
	}
	return commands
}

func composeBuild(ctx context.Context, c composeCall) error {
	c.noDeps = !c.includeDeps
	_, selected, err := c.load(ctx)
	if err != nil {
		return err
	}
	var services []*compose.Service
	err = graph.InDependencyOrder(ctx, selected, func(_ context.Context, name string, _ types.ServiceConfig) error {
		if b := compose.BuildOf(selected, name); b != nil {
			services = append(services, &compose.Service{Name: name, Image: b.Tags[0], Build: b})
		}
		return nil
	}, graph.WithMaxConcurrency(1))
	if err != nil {
		return err
	}
	if len(services) == 0 {
		c.warn("no service has the key build")
	}
	images := map[string]pulledImage{}
	if err := c.buildServices(ctx, services, images); err != nil {
		return err
	}
	t := &table{columns: []string{"service", "image"}}
	for _, s := range services {
		t.rows = append(t.rows, []string{s.Name, images[s.Image].Ref})
	}
	return t.print(c.Stdout, c.JSON)
}

// buildImages gets the images of the services with the key build, and returns them by their names. As in Docker
// Compose, a missing one is built only if it cannot be pulled.
func (c composeCall) buildImages(ctx context.Context, services []*compose.Service) (map[string]pulledImage, error) {
	images := map[string]pulledImage{}
	var missing []*compose.Service
	for _, s := range services {
		forced := !c.noBuild && (c.build || s.PullPolicy == types.PullPolicyBuild)
		if s.Build == nil || !forced && (path.IsAbs(s.Image) || s.Replicas == 0 && s.Build.Pullable) {
			continue
		}
		if forced {
			missing = append(missing, s)
			continue
		}
		o := pullOptions{PlainHTTP: c.plainHTTP, Policy: c.pullPolicy(s)}
		if !s.Build.Pullable { // its name would be one of Docker Hub
			o.Policy = pull.Never
		}
		switch image, err := pullImage(ctx, c.Env, s.Image, o); {
		case err == nil:
			images[s.Image] = image
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case c.noBuild:
			return nil, compose.Refusals{fmt.Sprintf("services.%s.image: %s", s.Name, explain(c.Env, err))}
		default:
			if missing = append(missing, s); o.Policy != pull.Never {
				c.warn(fmt.Sprintf("services.%s.image: %s", s.Name, explain(c.Env, err)))
			}
		}
	}
	c.building.plainHTTP = c.plainHTTP
	return images, c.buildServices(ctx, missing, images)
}

// buildServices builds in turn, and once for services that have the same build.
func (c composeCall) buildServices(
	ctx context.Context, services []*compose.Service, images map[string]pulledImage,
) error {
	var refusals compose.Refusals
	for _, s := range services {
		c.warn(s.Build.Warnings...)
		refusals = append(refusals, s.Build.Refusals...)
	}
	if len(refusals) > 0 {
		return refusals
	}
	done := map[string]*compose.Build{}
	for _, s := range services {
		if other := done[s.Image]; other != nil && reflect.DeepEqual(other.Source, s.Build.Source) {
			continue
		}
		if !c.building.quiet {
			fmt.Fprintln(c.Stderr, "dcctl: building", s.Name)
		}
		image, err := c.buildImage(ctx, s.Build.Source, &c.building)
		if err != nil {
			return fmt.Errorf("services.%s.build: %w", s.Name, err)
		}
		images[s.Image], done[s.Image] = image, s.Build
	}
	return nil
}
