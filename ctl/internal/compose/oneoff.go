package compose

import (
	"crypto/rand"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/mattn/go-shellwords"

	"missingos/scheduler/driver/proxy"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/ownname"
	"missingos/srv/dc/work"
)

// RemoveVariable is set in a one-off job that is to be removed when it has ended.
const RemoveVariable = "DC_COMPOSE_RM"

// A OneOff is what `run` changes in a service.
type OneOff struct {
	Command       []string
	Entrypoint    *string  // split as a shell does; nil keeps the service's
	Env           []string // NAME=VALUE, or NAME for a variable of the project
	User, Workdir string

	Detach, Remove, ServicePorts bool
}

// IsOneOff tells whether a job is named like the one-off jobs of a user's service, under either of its names.
func IsOneOff(job, project, service string, uid int) bool {
	name := JobName(project, service)
	return strings.HasPrefix(job, proxy.OneOffPrefix(name)) ||
		strings.HasPrefix(job, proxy.OneOffPrefix(ownname.Of(name, uint32(uid))))
}

// Override changes a service before the project is translated.
func (o *OneOff) Override(project *types.Project, service string) error {
	c, err := project.GetService(service)
	if err != nil {
		return err
	}
	if host := hostOf(c); host != "" {
		return fmt.Errorf("%s is a sidecar of %s, whose network no other task can join; use `dcctl compose exec %[1]s`",
			service, host)
	}
	if o.Entrypoint != nil {
		words, err := shellwords.Parse(*o.Entrypoint)
		if err != nil {
			return fmt.Errorf("--entrypoint: %w", err)
		}
		c.Entrypoint, c.Command = append([]string{}, words...), nil
	}
	if len(o.Command) > 0 {
		c.Command = o.Command
	}
	if o.User != "" {
		c.User = o.User
	}
	if o.Workdir != "" {
		c.WorkingDir = o.Workdir
	}
	given := types.NewMappingWithEquals(o.Env).Resolve(project.Environment.Resolve).RemoveEmpty()
	c.Environment = types.MappingWithEquals{}.OverrideBy(c.Environment).OverrideBy(given)
	if c.GetScale() == 0 {
		c.SetScale(1)
	}
	project.Services[service] = c
	return nil
}

// ForOneOff keeps `run` from changing which volumes are exclusive, which would replace the tasks that have them. The
// chosen services are the named one and its dependencies. live has the specs of the running services by their names.
func (a *App) ForOneOff(name string, chosen []*Service, live map[string]*jobspec.Spec) {
	for _, s := range a.Services {
		s.oneOff = s.Name == name
		running := live[s.task().Name]
		if running == nil {
			s.idle = len(a.project.Services[s.Name].Profiles) > 0 && (s.oneOff || !slices.Contains(chosen, s))
			continue
		}
		for _, v := range running.Volumes {
			if !v.Exclusive && !v.ReadOnly {
				s.shares = append(s.shares, v.Source)
			}
		}
	}
}

// Spec makes a batch job of a service's spec. It can run beside the service, and no peer reaches it.
func (o *OneOff) Spec(store *Store, service []byte) (*jobspec.Spec, error) {
	s, err := jobspec.Parse(service)
	if err != nil {
		return nil, err
	}
	if s.HasLocalVolume() {
		return nil, fmt.Errorf("%s has a local volume, which no other job can mount; use `dcctl compose exec`", s.Name)
	}
	if s.ExposeAll { // the service's name stands for its own tasks, as in `run db psql -h db`
		s.Connect = append(s.Connect, fmt.Sprintf("%d/%s", store.uid, s.Name))
	}
	s.Name = proxy.OneOffPrefix(s.Name) + strings.ToLower(rand.Text()[:8])

	plain, _ := jobspec.Parse([]byte("command: [none]"))
	s.Kind, s.Count, s.Retries, s.Spread, s.KeepDisconnected = work.Job_BATCH, 1, 0, "", false
	s.Health, s.Live, s.Update, s.Restart = plain.Health, plain.Live, plain.Update, plain.Restart
	s.Accept, s.Ingress, s.Metrics, s.ExposeAll, s.ReachableUnready = nil, nil, "", false, false
	s.MetricsPath = ""
	if !o.ServicePorts {
		s.Ports, s.Publish = nil, nil
	}
	if !o.Detach {
		s.Docker.Attach, s.Docker.Init = true, false
	}
	if o.Remove {
		s.Env[RemoveVariable] = "true"
	}
	for i := range s.Volumes {
		v := &s.Volumes[i]
		v.Exclusive = false // it would wait for the service, or the service for it
		if jobspec.Within(v.Source, store.AnonymousVolumes()) {
			v.Source = path.Join(store.OneOffVolumes(s.Name), strconv.Itoa(i))
		}
	}
	return s, nil
}

// OneOffVolumes returns the directory with the anonymous volumes of a one-off job, as specs name it.
func (s *Store) OneOffVolumes(job string) string { return path.Join(s.AnonymousVolumes(), "@"+job) }

// SharedDirectories lists the targets at which a one-off job writes to directories that a service has to itself.
func SharedDirectories(oneOff, service *jobspec.Spec) (targets []string) {
	for _, v := range oneOff.Volumes {
		held := func(other jobspec.Volume) bool { return other.Exclusive && jobspec.Overlap(other.Source, v.Source) }
		if v.DiskMiB == 0 && !v.ReadOnly && slices.ContainsFunc(service.Volumes, held) {
			targets = append(targets, v.Target)
		}
	}
	return targets
}
