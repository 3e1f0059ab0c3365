package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"missingos/ctl/internal/compose"
	"missingos/scheduler/jobspec"
)

// A composeProject is a project as the cluster has it.
type composeProject struct {
	*Env
	name, jobs string
	store      *compose.Store

	// These are set by withSteps.
	roles    map[string]compose.Role
	profiles []string
}

// project reads the Compose file only if the project's name is not given.
func (c composeCall) project(ctx context.Context) (*composeProject, error) {
	if c.source.Name != "" {
		return openComposeProject(c.Env, c.source.Name)
	}
	project, _, err := compose.Load(ctx, c.source)
	if err != nil {
		return nil, fmt.Errorf("%w\nThis command needs only the project's name, which -p gives", err)
	}
	return openComposeProject(c.Env, project.Name)
}

func openComposeProject(env *Env, name string) (*composeProject, error) {
	mount, err := env.mount()
	if err != nil {
		return nil, err
	}
	store, err := compose.OpenStore(mount, os.Geteuid(), name)
	if err != nil {
		return nil, err
	}
	return &composeProject{Env: env, name: name, jobs: filepath.Join(mount, "jobs"), store: store}, store.Read()
}

// lock waits for other commands that change the project, and reads what they have left.
func (p *composeProject) lock(ctx context.Context) (unlock func(), err error) {
	return p.lockOr(ctx, func(f *os.File) error {
		fmt.Fprintln(p.Stderr, "dcctl: waiting for another command that changes the project")
		return flock(ctx, f, unix.LOCK_EX)
	})
}

// lockIfFree is for `stop`, which changes no state of the project, and must be able to end what `up` waits for.
func (p *composeProject) lockIfFree(ctx context.Context) (unlock func(), err error) {
	return p.lockOr(ctx, func(*os.File) error {
		fmt.Fprint(p.Stderr, "dcctl: ", warningPrefix,
			"another command is changing the project, and may start services after this one\n")
		return nil
	})
}

// lockOr begins again if `down` has removed the project meanwhile, with its lock.
func (p *composeProject) lockOr(ctx context.Context, ifHeld func(*os.File) error) (unlock func(), err error) {
	for range maxLockAttempts {
		var f *os.File
		if f, err = p.store.LockFile(); errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESTALE) {
			continue
		} else if err != nil {
			return nil, err
		}
		if err = flock(ctx, f, unix.LOCK_EX|unix.LOCK_NB); errors.Is(err, unix.EWOULDBLOCK) {
			err = ifHeld(f)
		}
		current := false
		if err == nil {
			current, err = p.store.IsLockFile(f)
		}
		if err == nil && current {
			if err = p.store.Read(); err == nil {
				return func() { f.Close() }, nil
			}
		}
		if f.Close(); err != nil && !errors.Is(err, unix.ESTALE) {
			return nil, err
		}
	}
	return nil, cmp.Or(err, fmt.Errorf("other commands keep removing the project %s; try again", p.name))
}

const maxLockAttempts = 10

// A composeJob is the job that has a service's name, or a job of `run`.
type composeJob struct {
	jobStatus
	service, dir string
	spec         []byte
	parsed       *jobspec.Spec // not nil if it is ours
	failures     int           // of its tasks, lately
	ours         bool          // it is the caller's, and a job of this service

	// These are set if the service is only a sidecar in the job; see withSidecars.
	host, program string
}

func (j *composeJob) ended() bool { return hasEnded(j.Phase) }

func hasEnded(phase string) bool {
	return phase == "succeeded" || phase == "failed" || phase == "stopped"
}

// job returns nil if there is none.
func (p *composeProject) job(service string) (*composeJob, error) {
	return p.jobNamed(service, composeJobName(p.jobs, p.name, service))
}

func (p *composeProject) jobNamed(service, name string) (*composeJob, error) {
	j := &composeJob{service: service, dir: filepath.Join(p.jobs, name)}
	var status struct {
		jobStatus
		Owner, Failures int
	}
	err := readStatus(j.dir+"/status", &status)
	j.failures = status.Failures
	if j.jobStatus = status.jobStatus; err == nil && status.Owner == os.Geteuid() {
		j.spec, err = os.ReadFile(j.dir + "/spec.yaml")
	}
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if spec, failed := jobspec.Parse(j.spec); failed == nil {
		j.parsed, j.ours = spec, spec.Env[compose.ServiceVariable] == p.name+"/"+service
	}
	return j, err
}

// jobsOf is serviceJobs, followed by the jobs of `run` if no service is named.
func (p *composeProject) jobsOf(services []string) ([]*composeJob, error) {
	jobs, err := p.serviceJobs(services)
	if err != nil || len(services) > 0 {
		return jobs, err
	}
	oneOffs, err := p.oneOffs(p.store.Services)
	return append(jobs, oneOffs...), err
}

// serviceJobs returns the jobs of services, by default of all, in the order in which they were first started. A
// sidecar is among them only if it is named.
func (p *composeProject) serviceJobs(services []string) (jobs []*composeJob, err error) {
	named := len(services) > 0
	if !named {
		services = p.store.Services
	}
	for _, service := range services {
		switch j, err := p.job(service); {
		case err != nil:
			return nil, err
		case j != nil && j.ours:
			jobs = append(jobs, j)
		case named:
			if j, err = p.sidecarJob(service); j == nil {
				return nil, cmp.Or(err,
					fmt.Errorf("the project %s has no job for %s; see `dcctl compose ps`", p.name, service))
			}
			jobs = append(jobs, j)
		}
	}
	return jobs, nil
}
