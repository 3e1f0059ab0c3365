package ctl

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"missingos/ctl/internal/compose"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/retry"
)

// A composeStep is a service on its way up.
type composeStep struct {
	*compose.Service
	spec    []byte
	action  string      // what was done about it; empty while it waits for others
	job     *composeJob // as last seen; nil without replicas
	version int         // that it is to run
	changed time.Time   // when its tasks last made progress
}

// roll submits each service when its dependencies are met, and waits for all of them. As in Docker, the order holds
// only here: a task that runs again later does not wait for anything.
func (c composeCall) roll(
	ctx context.Context, p *composeProject, services []*compose.Service, specs map[string][]byte,
) error {
	var steps []*composeStep
	for _, s := range services {
		steps = append(steps, &composeStep{Service: s, spec: specs[s.Name]})
	}
	defer c.showLine("")
	for {
		waiting, err := c.advance(ctx, p, steps)
		if err != nil {
			return err
		}
		if len(waiting) == 0 {
			break
		}
		c.showLine(progressBar(len(steps)-len(waiting), len(steps)) + " waiting for " + strings.Join(waiting, ", "))
		if !retry.Sleep(ctx, lookEvery) {
			return ctx.Err()
		}
	}
	t := &table{columns: []string{"service", "job", "action"}}
	for _, s := range steps {
		t.rows = append(t.rows, []string{s.Name, s.Job, s.action})
	}
	c.showLine("")
	return t.print(c.Stdout, c.JSON)
}

// advance looks at each service once, and returns those that are not yet where the command is to leave them.
func (c composeCall) advance(
	ctx context.Context, p *composeProject, steps []*composeStep,
) (waiting []string, err error) {
	goal := compose.Started
	if c.wait {
		goal = compose.Healthy
	}
	for _, s := range steps {
		if s.action == "" {
			err = c.begin(ctx, p, s, steps)
		}
		if err == nil && s.job != nil {
			err = s.look(p)
		}
		if err != nil {
			return nil, err
		}
		met, failure := s.meets(goal, c.waitSeconds)
		if failure != "" && s.job.Phase != "succeeded" { // a service that was to run once has done its work
			return nil, c.fail(s, failure)
		} else if !met && failure == "" {
			waiting = append(waiting, s.Name)
		}
	}
	return waiting, nil
}

// begin submits a service if its dependencies allow that.
func (c composeCall) begin(ctx context.Context, p *composeProject, s *composeStep, steps []*composeStep) error {
	var warnings []string
	for _, d := range s.DependsOn {
		other := steps[slices.IndexFunc(steps, func(other *composeStep) bool { return other.Name == d.Service })]
		switch met, failure := other.meets(d.Condition, c.waitSeconds); {
		case failure != "" && d.Required:
			return c.fail(other, failure+", so "+s.Name+" was not started or updated")
		case failure != "":
			warnings = append(warnings, fmt.Sprintf("%s %s; %s does not require it", other.Name, failure, s.Name))
		case !met:
			return nil
		}
	}
	c.showLine("")
	c.warn(warnings...)
	return s.submit(ctx, p)
}

func (s *composeStep) submit(ctx context.Context, p *composeProject) (err error) {
	old, err := p.job(s.Name)
	if err == nil && old != nil && (old.Phase == "stopping" || s.Replicas == 0) {
		if err = p.stopJob(ctx, old); err == nil {
			old, err = p.job(s.Name)
		}
	}
	alike := old != nil && equalButForPeers(old.spec, s.spec) && (old.Desired == s.Replicas || old.Type == "system")
	switch {
	case err != nil:
		return err
	case s.Replicas == 0:
		s.action = "stopped"
		return nil
	case alike && (!old.ended() && bytes.Equal(old.spec, s.spec) || s.Awaited && old.Phase == "succeeded"):
		s.action, s.job = "unchanged", old
	case alike && !old.ended():
		s.action = "reconfigured"
	case old != nil && !old.ended():
		s.action = "updated"
	default:
		s.action = "started"
	}
	if s.job == nil {
		env := *p.Env
		env.Stdin = bytes.NewReader(s.spec)
		if _, err := env.submit(ctx, "-"); err != nil {
			return err
		}
		s.job = &composeJob{}
		if err := s.look(p); err != nil {
			return err
		}
	}
	if s.version, s.changed = s.job.Version, time.Now(); s.action == "updated" || s.action == "reconfigured" {
		s.version = old.Version + 1 // it may have been rolled back already
	}
	return nil
}

// equalButForPeers tells whether two specs differ at most in the lists that change in running tasks.
func equalButForPeers(a, b []byte) bool {
	if bytes.Equal(a, b) {
		return true
	}
	first, err1 := jobspec.Parse(a)
	second, err2 := jobspec.Parse(b)
	return err1 == nil && err2 == nil && bytes.Equal(first.WithoutLivePeers().YAML(), second.WithoutLivePeers().YAML())
}

func (s *composeStep) look(p *composeProject) error {
	now, err := p.job(s.Name)
	if err != nil {
		return err
	} else if now == nil {
		return fmt.Errorf("the job %s was removed meanwhile", s.Job)
	}
	if now.Ready-now.Outdated > s.job.Ready-s.job.Outdated && now.Problem == "" {
		s.changed = time.Now()
	}
	s.job = now
	return nil
}

// meets tells whether a service meets a condition of depends_on, or else why it never will.
func (s *composeStep) meets(condition string, timeoutSeconds int) (met bool, failure string) {
	j := s.job
	if j == nil {
		return s.action != "", ""
	}
	current := j.Outdated == 0 && j.Pending == 0
	ready := j.Update == "done" && j.Ready > 0 && j.Ready+j.Succeeded >= j.Desired
	switch {
	case j.Version != s.version || j.Update == "halted":
		return false, "has not taken the update"
	case condition == compose.Started && (j.ended() || current && j.Running > 0),
		condition == compose.Healthy && current && ready,
		condition == compose.Completed && j.Phase == "succeeded":
		return true, ""
	case j.ended():
		return false, "has " + j.Phase
	case j.Problem == "restart-loop":
		return false, "keeps failing"
	case (condition == compose.Completed || s.Awaited) && j.Running > 0: // a migration may take any time
	case time.Since(s.changed) > time.Duration(timeoutSeconds)*time.Second:
		return false, fmt.Sprintf("is not ready after %d s (--wait-timeout)", timeoutSeconds)
	}
	return false, ""
}

// fail says what is known about a service that cannot come up. The other services stay as they are.
func (c composeCall) fail(s *composeStep, failure string) error {
	c.showLine("")
	fmt.Fprintf(c.Stderr, "dcctl: %s %s; see `dcctl compose logs %[1]s`\n%[3]s", s.Name, failure, whyOf(s.job.dir))
	tasks, _ := c.readTable(s.job.dir + "/ps") // it is said beside something else
	for _, row := range tasks.rows {
		if exit, reason := tasks.cell(row, "exit"), tasks.cell(row, "reason"); reason != "-" {
			fmt.Fprintf(c.Stderr, "task %s: %s\n", row[0], reason)
		} else if exit != "-" {
			fmt.Fprintf(c.Stderr, "task %s: exit status %s\n", row[0], exit)
		}
	}
	return exitError(exitJobFailed)
}
