package ctl

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"missingos/ctl/internal/compose"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

// This file has what the verbs of compose do for a service that is a sidecar in the job of another.

// sidecarServices lists the services among the programs of a spec, which may be nil. Each program has its service's
// name in lower case.
func sidecarServices(spec *jobspec.Spec) (services []string) {
	if spec == nil {
		return nil
	}
	for _, p := range spec.Programs {
		_, service, _ := strings.Cut(p.Own.Env[compose.ServiceVariable], "/")
		if strings.ToLower(service) == p.Name {
			services = append(services, service)
		}
	}
	return services
}

// withoutSidecars returns the services that have jobs of their own.
func withoutSidecars(services []*compose.Service) []*compose.Service {
	return slices.DeleteFunc(slices.Clone(services), func(s *compose.Service) bool { return s.Host != nil })
}

// withSidecars follows each job by a copy for each service that is one of its sidecars.
func withSidecars(jobs []*composeJob) (all []*composeJob) {
	for _, j := range jobs {
		all = append(all, j)
		for _, service := range sidecarServices(j.parsed) {
			side := *j
			side.service, side.host, side.program = service, j.service, strings.ToLower(service)
			all = append(all, &side)
		}
	}
	return all
}

// sidecarJob returns nil unless the service is a sidecar in one of the project's jobs.
func (p *composeProject) sidecarJob(service string) (*composeJob, error) {
	jobs, err := p.serviceJobs(nil)
	for _, j := range withSidecars(jobs) {
		if j.service == service {
			return j, nil
		}
	}
	return nil, err
}

// removeFormerJobs removes the jobs that the sidecars of a service had while they had networks of their own.
func (p *composeProject) removeFormerJobs(ctx context.Context, s *compose.Service) error {
	for _, side := range s.Sidecars {
		j, err := p.job(side.Name)
		if err == nil && j != nil && j.ours {
			err = p.removeJobs(ctx, []*composeJob{j}, &table{})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// nameHosts replaces the sidecars among the arguments by their hosts. It refuses to stop a host that is not named.
func (c *composeCall) nameHosts(p *composeProject, stops bool) error {
	jobs, err := p.serviceJobs(c.args)
	for i, j := range jobs {
		switch {
		case j.host == "":
			continue
		case slices.Contains(c.args, j.host):
		case stops:
			return fmt.Errorf("%s is a sidecar of %s, and stops only with it; name %[2]s too, or use "+
				"`dcctl compose up -d --scale %[1]s=0`", j.service, j.host)
		default:
			c.warn(fmt.Sprintf("%s is a sidecar of %s, so the command acts on both", j.service, j.host))
		}
		c.args[i] = j.host
	}
	return err
}

// describeSidecar returns the cells of ps that are a sidecar's own while its task runs, or else nil.
func (j *composeJob) describeSidecar(task string) map[string]string {
	var status struct {
		State   string
		Program []work.ProgramStatus
	}
	if j.program == "" || readStatus(filepath.Join(j.dir, "tasks", task, "status"), &status) != nil ||
		status.State != "running" {
		return nil
	}
	// A task of an earlier version may not have the sidecar.
	cells := map[string]string{"state": "pending", "ready": "false", "reason": "-"}
	for _, p := range status.Program {
		if p.Name == j.program {
			cells["state"], cells["ready"] = p.State, fmt.Sprint(p.Ready)
			if p.Reason != "" {
				cells["reason"] = p.Reason
			}
		}
	}
	return cells
}

// ownLines keeps the whole lines of a job's log that are the service's.
func (j *composeJob) ownLines(log []byte) []byte {
	sidecars := sidecarServices(j.parsed)
	if len(sidecars) == 0 {
		return log
	}
	var kept []byte
	for line := range bytes.Lines(log) {
		text, writer := logObject(string(line)).Line, ""
		for _, service := range sidecars {
			if name := strings.ToLower(service); strings.HasPrefix(text, name+"| ") {
				writer = name
			}
		}
		if writer == j.program {
			kept = append(kept, line...)
		}
	}
	return kept
}
