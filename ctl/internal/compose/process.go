package compose

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"

	"missingos/scheduler/jobspec"
)

// Docker's defaults for a health check.
const (
	healthInterval = 30 * time.Second
	healthTimeout  = 30 * time.Second
)

// setProcess translates what a task runs.
func (s *Service) setProcess(r report, project string, c *types.ServiceConfig) {
	switch s.PullPolicy = cmp.Or(c.PullPolicy, types.PullPolicyMissing); s.PullPolicy {
	case types.PullPolicyAlways, types.PullPolicyMissing, types.PullPolicyNever:
	case types.PullPolicyBuild:
		if c.Build == nil {
			r.refuse("pull_policy", "is build, so the service needs that key")
		}
	default: // an interval
		s.PullPolicy = types.PullPolicyAlways
	}
	p := &s.spec
	p.Name, p.Image, p.User, p.Workdir, p.StopSignal = s.Job, c.Image, c.User, c.WorkingDir, c.StopSignal
	p.Env = map[string]string{ServiceVariable: project + "/" + s.Name}
	for name, value := range c.Environment {
		if value != nil && name != ServiceVariable {
			p.Env[name] = *value
		}
	}
	s.setCommand(r, c)
	if c.StopGracePeriod != nil {
		p.Grace = min(time.Duration(*c.StopGracePeriod), jobspec.MaxGrace).String()
		if time.Duration(*c.StopGracePeriod) > jobspec.MaxGrace {
			r.warn("stop_grace_period", "a task is killed %v after its stop signal (MaxGrace), because drains wait "+
				"for it; the rest of the period has no effect", jobspec.MaxGrace)
		}
	}
	if system, architecture, both := strings.Cut(c.Platform, "/"); both && system == "linux" {
		architecture, _, _ = strings.Cut(architecture, "/")
		p.Constraints = append(p.Constraints, "arch == "+goArchitecture(architecture))
	} else if c.Platform != "" && c.Platform != "linux" {
		r.refuse("platform", "%s: nodes run only images for Linux", c.Platform)
	}
}

func goArchitecture(name string) string {
	return cmp.Or(map[string]string{"x86_64": "amd64", "aarch64": "arm64"}[name], name)
}

// setCommand follows Docker: an entrypoint, also an empty one, removes the image's Cmd.
func (s *Service) setCommand(r report, c *types.ServiceConfig) {
	switch {
	case c.Entrypoint != nil:
		entrypoint := []string(c.Entrypoint)
		if slices.Equal(entrypoint, []string{""}) {
			entrypoint = nil
		}
		if s.spec.Command = slices.Concat(entrypoint, c.Command); len(s.spec.Command) == 0 {
			r.refuse("entrypoint", "is empty, so the service needs a command")
		}
	case c.Command != nil:
		s.spec.Args = (*[]string)(&c.Command)
	}
}

func (s *Service) setHealth(r report, c *types.HealthCheckConfig) {
	h, interval, timeout := &s.spec.Health, healthInterval, healthTimeout
	switch {
	case c == nil:
		return
	case c.Disable || len(c.Test) > 0 && c.Test[0] == "NONE":
		h.Disable = true
		return
	case len(c.Test) < 2: // the other keys adjust the image's check
		interval, timeout = 0, 0
	case c.Test[0] == "CMD-SHELL":
		h.Command = slices.Concat([]string{"/bin/sh", "-c"}, c.Test[1:])
	default:
		h.Command = c.Test[1:]
	}
	h.Interval = durationText(cmp.Or(orZero(c.Interval), types.Duration(interval)))
	h.Timeout = durationText(cmp.Or(orZero(c.Timeout), types.Duration(timeout)))
	h.Grace, h.Failures = durationText(orZero(c.StartPeriod)), min(orZero(c.Retries), jobspec.MaxRetries)
	h.StartInterval = durationText(orZero(c.StartInterval))
	if orZero(c.Retries) > jobspec.MaxRetries {
		r.warn("healthcheck.retries", "a task is unhealthy after %d failures (MaxRetries)", jobspec.MaxRetries)
	}
}

func orZero[T any](p *T) (value T) {
	if p != nil {
		value = *p
	}
	return value
}

// durationText is empty for zero, which Compose takes for the default.
func durationText(d types.Duration) string {
	if d == 0 {
		return ""
	}
	return d.String()
}
