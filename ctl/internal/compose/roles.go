package compose

import (
	"cmp"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"
)

// A Role is what `start` and `restart` must know of a service, and cannot see in its job.
type Role struct {
	DependsOn  []Dependency `json:"depends_on,omitempty"`
	Profiles   []string     `json:"profiles,omitempty"`
	NoReplicas bool         `json:"no_replicas,omitempty"` // its last `up` has scaled it to 0, or it has had none
	Removed    bool         `json:"removed,omitempty"`     // it has left the file
	// HasReplicas says that its last `up` has given it some. With neither this nor NoReplicas, that was release 0.15's.
	HasReplicas bool `json:"has_replicas,omitempty"`
}

// IsEnabled tells whether a command with these profiles acts on the service without naming it.
func (r Role) IsEnabled(profiles []string) bool {
	return !r.Removed && types.ServiceConfig{Profiles: r.Profiles}.HasProfile(profiles)
}

// RolesIn returns the roles that a file gives to the services that were started.
func (s *Store) RolesIn(project *types.Project) map[string]Role {
	roles, defined := map[string]Role{}, project.AllServices()
	for _, name := range s.Services {
		config, found := defined[name]
		role := Role{Profiles: config.Profiles, Removed: !found}
		role.NoReplicas, role.HasReplicas = s.Roles[name].NoReplicas, s.Roles[name].HasReplicas
		role.DependsOn = taskDependencies(defined, name)
		roles[name] = role
	}
	return roles
}

func dependencyOn(service string, d types.ServiceDependency) Dependency {
	return Dependency{service, cmp.Or(d.Condition, Started), d.Required, d.Restart}
}

// CameFrom tells whether the last `up` has read its file from the same directory.
func (s *Store) CameFrom(project *types.Project) bool {
	return s.From == onThisMachine(realPath(project.WorkingDir))
}

func (c *Changes) rememberRoles() {
	roles := c.store.RolesIn(c.app.project)
	for _, s := range c.services {
		role := roles[s.Name]
		if s.Host != nil { // it is to have no job
			role.NoReplicas, role.HasReplicas = true, false
		} else if !s.oneOff {
			role.NoReplicas, role.HasReplicas = s.Replicas == 0, s.Replicas != 0
		} else if slices.Contains(c.added, s.Name) {
			role.NoReplicas = true
		}
		roles[s.Name] = role
	}
	c.store.Roles = roles
}

// NoteDown records that no service is to run before its next `up`.
func (s *Store) NoteDown() {
	roles := map[string]Role{}
	for _, name := range s.Services {
		role := s.Roles[name]
		role.NoReplicas, role.HasReplicas = true, false
		roles[name] = role
	}
	s.Roles = roles
}
