package compose

import (
	"maps"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
)

// This file decides whether a service with `network_mode: service:HOST` can be a sidecar in the task of that host, and
// orders the services then (docs/design/compose.md#sidecars).

// hostOf returns the service whose network a service shares, or "".
func hostOf(c types.ServiceConfig) string {
	if host, shares := strings.CutPrefix(c.NetworkMode, types.ServicePrefix); shares {
		return host
	}
	return ""
}

// task returns the service whose job runs s.
func (s *Service) task() *Service {
	if s.Host != nil {
		return s.Host
	}
	return s
}

// joinHost makes a translated service a sidecar. It refuses all that would then mean something else than in Docker.
func (s *Service) joinHost(r report, c, host *types.ServiceConfig) {
	h := s.Host
	refuse := func(key, format string, args ...any) {
		r.refuse(key, "with network_mode it is a sidecar in the task of "+h.Name+", so "+format, args...)
	}
	switch {
	case h.Host != nil:
		r.refuse("network_mode", "%s is itself a sidecar; name %s", h.Name, h.Host.Name)
	case h.Replicas > 1 || s.Replicas > 1 || h.spec.Type == "system":
		refuse("network_mode", "each of the two must have one replica; x-dc.sidecars gives one to every replica")
	case entry(&h.extension, "sidecars") != nil:
		refuse("network_mode", "that cannot have x-dc.sidecars too")
	}
	if s.spec.Restart.On != "" {
		refuse("restart", "it is started again whenever it ends; give it restart: always or unless-stopped")
	}
	if !slices.Equal(slices.Sorted(slices.Values(c.Profiles)), slices.Sorted(slices.Values(host.Profiles))) {
		refuse("profiles", "it must have the same profiles")
	}
	for _, d := range s.DependsOn {
		sibling := slices.ContainsFunc(h.Sidecars, func(other *Service) bool { return other.Name == d.Service })
		if (d.Service == h.Name || sibling) && d.Condition != Started {
			refuse("depends_on", "it cannot wait for %s of %s; have its program try again", d.Condition, d.Service)
		}
	}
	p, deploy := &s.spec, orZero(c.Deploy)
	for _, key := range []struct {
		name string
		used bool
	}{
		// Docker refuses these too.
		{"ports", len(c.Ports) > 0},
		{"expose", len(c.Expose) > 0},
		{"links", len(c.Links) > 0},
		{"hostname", c.Hostname != ""},
		{"extra_hosts", len(c.ExtraHosts) > 0},

		{"domainname", c.DomainName != ""},
		{"sysctls", len(c.Sysctls) > 0},
		{"ulimits", len(c.Ulimits) > 0},
		{"shm_size", p.Shm != ""},
		{"pids_limit", p.Pids != 0},
		{"gpus", p.GPU != ""},
		{"devices", len(p.Devices) > 0},
		{"deploy.mode", p.Type == "system"},
		{"deploy.update_config", deploy.UpdateConfig != nil},
		{"deploy.placement", len(deploy.Placement.Constraints)+len(deploy.Placement.Preferences) > 0},
		{"deploy.restart_policy", p.Restart.Delay+p.Restart.Within != ""},
		{extensionKey, s.extension.Kind != 0},
	} {
		if key.used {
			refuse(key.name, "this key belongs to %s", h.Name)
		}
	}
	s.Job, s.Replicas, h.Sidecars = h.Job, min(s.Replicas, h.Replicas), append(h.Sidecars, s)
}

// orderTasks gives each service the dependencies of its whole task, and sorts the services by them.
func (t *translation) orderTasks() {
	var sorted []*Service
	entered := map[*Service]bool{}
	var add func(s *Service)
	add = func(s *Service) {
		if entered[s] {
			return
		}
		entered[s], s.DependsOn = true, taskDependencies(t.project.Services, s.Name)
		s.DependsOn = slices.DeleteFunc(s.DependsOn, func(d Dependency) bool { return t.Service(d.Service) == nil })
		for _, d := range s.DependsOn {
			other := t.Service(d.Service)
			if add(other); !slices.Contains(sorted, other) {
				t.report("services", s.Name).refuse("depends_on", "it and %s would wait for each other, because a "+
					"sidecar starts with the service whose network it shares", other.Name)
			}
		}
		sorted = append(append(sorted, s), s.Sidecars...)
	}
	for _, s := range t.Services {
		if s.Host == nil {
			add(s)
		} else if s.DependsOn = nil; s.Awaited {
			t.report("services", s.Name).refuse("network_mode", "a sidecar never completes; do not wait for that")
		}
	}
	if len(sorted) == len(t.Services) { // or else a sidecar of a sidecar has been refused
		t.Services = sorted
	}
}

// taskDependencies returns what a service and its sidecars depend on outside their task. A sidecar has none of its own,
// and its host stands for it in those of others.
func taskDependencies(services types.Services, service string) (all []Dependency) {
	task := func(name string) string {
		if host := hostOf(services[name]); host != "" {
			return host
		}
		return name
	}
	for _, name := range slices.Sorted(maps.Keys(services)) {
		if task(name) != service {
			continue
		}
		for _, other := range slices.Sorted(maps.Keys(services[name].DependsOn)) {
			d := dependencyOn(task(other), services[name].DependsOn[other])
			if d.Service != service && !slices.Contains(all, d) {
				all = append(all, d)
			}
		}
	}
	return all
}

// Select returns the named services with the others of their tasks, and with dependencies all that these depend on. The
// service oneOff, if one is named, runs without its sidecars.
func (a *App) Select(names []string, dependencies bool, oneOff string) []*Service {
	chosen := map[*Service]bool{}
	var add func(s *Service)
	add = func(s *Service) {
		if s == nil || chosen[s] {
			return
		}
		chosen[s] = true
		add(s.Host)
		for i := 0; i < len(s.Sidecars) && s.Name != oneOff; i++ {
			add(s.Sidecars[i])
		}
		for i := 0; i < len(s.DependsOn) && dependencies; i++ {
			add(a.Service(s.DependsOn[i].Service))
		}
	}
	for _, name := range names {
		add(a.Service(name))
	}
	return slices.DeleteFunc(slices.Clone(a.Services), func(s *Service) bool { return !chosen[s] })
}
