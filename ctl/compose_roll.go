package ctl

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"missingos/ctl/internal/compose"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/retry"
)

// A composeStep is a service on its way up.
type composeStep struct {
	*compose.Service
	spec        []byte
	keepsSpec   bool // its job runs again with the spec that it has
	mustRestart bool // its tasks are replaced even if nothing has changed
	onlyWaits   bool // for its dependencies, as the service of `run` does
	disabled    bool // it has left the file, or its profile is not selected

	replaced bool        // it gets new tasks in place of earlier ones
	action   string      // what was done about it; empty while it waits for others
	job      *composeJob // as last seen; nil without replicas
	version  int         // that it is to run; 0 for the one with which a new run begins
	changed  time.Time   // when its tasks last made progress
}

// stepOf returns nil for a service that the command leaves alone.
func stepOf(steps []*composeStep, service string) *composeStep {
	if i := slices.IndexFunc(steps, func(s *composeStep) bool { return s.Name == service }); i >= 0 {
		return steps[i]
	}
	return nil
}

func (c composeCall) rollAndPrint(ctx context.Context, p *composeProject, steps []*composeStep) error {
	c.warnOfOneOffs(p, steps)
	defer c.pruneImages(p)
	if err := c.roll(ctx, p, steps); err != nil {
		return err
	}
	return c.printSteps(steps)
}

// roll submits each service when its dependencies are met, and waits for all of them. As in Docker, the order holds
// only here: a task that runs again later does not wait for anything.
func (c composeCall) roll(ctx context.Context, p *composeProject, steps []*composeStep) error {
	defer c.showLine("")
	for {
		waiting, err := c.advance(ctx, p, steps)
		if err != nil {
			return err
		}
		if len(waiting) == 0 {
			return nil
		}
		c.showLine(progressBar(len(steps)-len(waiting), len(steps)) + " waiting for " + strings.Join(waiting, ", "))
		if !retry.Sleep(ctx, lookEvery) {
			return ctx.Err()
		}
	}
}

func (c composeCall) printSteps(steps []*composeStep) error {
	t := &table{columns: []string{"service", "job", "action"}}
	for _, s := range steps {
		t.rows = append(t.rows, []string{s.Name, s.Job, s.action})
		spec, _ := jobspec.Parse(s.spec) // a service without replicas has none
		for _, sidecar := range sidecarServices(spec) {
			t.rows = append(t.rows, []string{sidecar, s.Job, s.action})
		}
	}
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
			err = s.look(p, c.waitSeconds == 0)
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
		other := stepOf(steps, d.Service)
		if other == nil {
			continue
		}
		s.mustRestart = s.mustRestart || d.Restart && other.replaced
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
	if s.onlyWaits {
		s.action = "unchanged"
		return nil
	}
	if s.keepsSpec {
		if err := c.renewImage(p, s); err != nil {
			return err
		}
	}
	if err := p.removeFormerJobs(ctx, s.Service); err != nil {
		return err
	}
	return s.submit(ctx, p)
}

func (s *composeStep) submit(ctx context.Context, p *composeProject) (err error) {
	old, err := p.job(s.Name)
	if err == nil && old != nil && (old.Phase == "stopping" || s.Replicas == 0) {
		if err = p.stopJob(ctx, old); err == nil {
			old, err = p.job(s.Name)
		}
	}
	switch {
	case err != nil:
		return err
	case s.Replicas == 0:
		s.action = "stopped"
		return nil
	case s.keepsSpec && (old == nil || !old.ours):
		return fmt.Errorf("the job %s was removed meanwhile", s.Job)
	case s.keepsSpec:
		s.spec = old.spec
	case old != nil:
		s.spec = compose.KeepGPUs(s.spec, old.parsed)
	}
	s.job, s.changed = &composeJob{}, time.Now()
	if old == nil || old.ended() {
		return s.start(ctx, p, old)
	}
	return s.update(ctx, p, old)
}

// start runs a service that has no job, or one that has ended.
func (s *composeStep) start(ctx context.Context, p *composeProject, old *composeJob) (err error) {
	s.action, s.version = "started", 0
	switch {
	case old != nil && s.isLike(old) && s.Awaited && old.Phase == "succeeded" && !s.mustRestart:
		s.action, s.version = "unchanged", old.Version
		return nil
	case s.keepsSpec:
		if err = tellJob(old.dir, "rerun"); errors.Is(err, syscall.EINVAL) { // a daemon of 0.15 does not know it
			err = tellJob(old.dir, "start")
		}
	default: // also with an unchanged spec, so that the job gets the caller's present groups and rights
		_, err = p.withStreams(bytes.NewReader(s.spec), p.Stdout).submit(ctx, "-")
	}
	s.replaced = old != nil && (s.mustRestart || !s.hasTasksOf(old))
	return err
}

// update changes a live job. It counts the versions itself, because an update may be rolled back at once.
func (s *composeStep) update(ctx context.Context, p *composeProject, old *composeJob) error {
	s.action, s.version, s.replaced = "unchanged", old.Version, !s.hasTasksOf(old)
	// A halted update keeps the old version in the tasks that it has not reached.
	halted := old.Update == "halted" && (old.Outdated > 0 || !s.isLike(old)) && !s.keepsSpec
	if !s.replaced && (s.mustRestart || halted) {
		s.action, s.version, s.replaced = "restarted", s.version+1, true
		if err := tellJob(old.dir, "restart"); err != nil {
			return err
		}
	}
	switch {
	case !s.isLike(old):
		s.action = "updated"
	case bytes.Equal(old.spec, s.spec):
		return nil
	case !s.replaced:
		s.action = "reconfigured"
	}
	s.version++
	_, err := p.withStreams(bytes.NewReader(s.spec), p.Stdout).submit(ctx, "-")
	return err
}

func (s *composeStep) isLike(old *composeJob) bool {
	return equalButForPeers(old.spec, s.spec) && (old.Desired == s.Replicas || old.Type == "system")
}

// hasTasksOf tells whether the service's spec would replace none of a job's tasks.
func (s *composeStep) hasTasksOf(old *composeJob) bool {
	spec, err := jobspec.Parse(s.spec)
	return err == nil && old.parsed != nil && bytes.Equal(spec.Shape().Digest, old.parsed.Shape().Digest)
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

// look notes progress. With the default timeout, a task that is still starting counts as that.
func (s *composeStep) look(p *composeProject, byDefault bool) error {
	now, err := p.job(s.Name)
	if err != nil {
		return err
	} else if now == nil {
		return fmt.Errorf("the job %s was removed meanwhile", s.Job)
	}
	if now.Ready-now.Outdated > s.job.Ready-s.job.Outdated && now.Problem != "restart-loop" {
		s.changed = time.Now()
	}
	// Only a long wait is worth reading the tasks.
	if time.Since(s.changed) > defaultWaitSeconds*time.Second/2 && byDefault && p.isStarting(now) {
		s.changed = time.Now()
	}
	s.job, s.version = now, cmp.Or(s.version, now.Version)
	return nil
}

// isStarting tells whether a task is still within the time that its health check allows. `start` and `restart` read no
// image, so they cannot compute that time.
func (p *composeProject) isStarting(j *composeJob) bool {
	tasks, err := p.readTable(j.dir + "/ps")
	return err == nil && j.Phase == "running" && j.failures == 0 &&
		slices.ContainsFunc(tasks.rows, func(row []string) bool {
			return tasks.cell(row, "state") == "running" && tasks.cell(row, "ready") != "true" &&
				!strings.HasPrefix(tasks.cell(row, "reason"), "not ready")
		})
}

// meets tells whether a service meets a condition of depends_on, or else why it never will. A timeout of 0 is the
// default.
func (s *composeStep) meets(condition string, timeoutSeconds int) (met bool, failure string) {
	j := s.job
	if j == nil {
		return s.action != "", ""
	}
	current := j.Outdated == 0 && j.Pending == 0
	ready := j.Update == "done" && j.Ready > 0 && j.Ready+j.Succeeded >= j.Desired
	mayRecover := j.Outdated == 0 && j.ours && j.parsed.Docker.Enabled // the scheduler then finishes a halted update
	timeout := time.Duration(timeoutSeconds) * time.Second
	if timeout == 0 {
		timeout = max(defaultWaitSeconds*time.Second, s.StartTimeout())
	}
	switch {
	case j.Version != s.version || j.Update == "halted" && (!mayRecover || j.ended()):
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
	case time.Since(s.changed) > timeout:
		return false, fmt.Sprintf("is not ready after %.0f s (--wait-timeout)", timeout.Seconds())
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
