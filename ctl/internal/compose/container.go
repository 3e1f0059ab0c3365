package compose

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"missingos/scheduler/jobspec"
)

// A container has the keys of a spec that release 0.13 does not read.
type container struct {
	Docker          bool              `yaml:"docker,omitempty"`
	Init            bool              `yaml:"init,omitempty"`
	Hostname        string            `yaml:"hostname,omitempty"`
	Domainname      string            `yaml:"domainname,omitempty"`
	Groups          []string          `yaml:"groups,omitempty"`
	ReadOnly        bool              `yaml:"read-only,omitempty"`
	CapDrop         []string          `yaml:"cap-drop,omitempty"`
	NoNewPrivileges bool              `yaml:"no-new-privileges,omitempty"`
	Sysctls         map[string]string `yaml:"sysctls,omitempty"`
	ExtraHosts      []string          `yaml:"extra-hosts,omitempty"`
	TmpfsOptions    map[string]string `yaml:"tmpfs-options,omitempty"`
	Ulimits         map[string]string `yaml:"ulimits,omitempty"`
	Reachable       string            `yaml:"reachable,omitempty"`
}

const untilFinalized = "until the cluster's upgrade is finalized; see `dcctl upgrade`"

// ineffectiveCapabilities are those of Docker's defaults that a task has, but cannot use.
var ineffectiveCapabilities = []string{"AUDIT_WRITE", "MKNOD", "NET_RAW"}

// setContainer translates what a task's programs see and may do.
func (s *Service) setContainer(r report, c *types.ServiceConfig) {
	s.spec.container = container{
		Docker: true, Init: orZero(c.Init), Hostname: c.Hostname, Domainname: c.DomainName, Groups: c.GroupAdd,
		ReadOnly: c.ReadOnly, ExtraHosts: slices.Sorted(slices.Values(c.ExtraHosts.AsList("="))),
		Sysctls: map[string]string{}, TmpfsOptions: map[string]string{}, Ulimits: map[string]string{},
	}
	for name, limit := range c.Ulimits {
		u := orZero(limit)
		s.spec.Ulimits[name] = fmt.Sprintf("%d:%d", cmp.Or(u.Single, u.Soft), cmp.Or(u.Single, u.Hard))
	}
	for _, name := range slices.Sorted(maps.Keys(c.Sysctls)) {
		if err := jobspec.CheckSysctl(name); err != nil {
			r.refuse("sysctls", "%v", err)
		} else {
			s.spec.Sysctls[name] = c.Sysctls[name]
		}
	}
	s.setCapabilities(r, capabilityNames(c.CapAdd), capabilityNames(c.CapDrop))
	for _, option := range c.SecurityOpt {
		s.setSecurityOption(r, option)
	}
}

func capabilityNames(written []string) (names []string) {
	for _, name := range written {
		names = append(names, strings.TrimPrefix(strings.ToUpper(name), "CAP_"))
	}
	return names
}

// setCapabilities follows Docker: one that is both added and dropped stays.
func (s *Service) setCapabilities(r report, added, dropped []string) {
	for _, name := range added {
		if !slices.Contains(jobspec.DockerCapabilities, name) {
			r.refuse("cap_add", "%s: %s", name, noPrivileges)
		} else if slices.Contains(ineffectiveCapabilities, name) {
			r.warn("cap_add", "%s has no effect: capabilities hold only for the image's own files and processes", name)
		}
	}
	for _, name := range dropped {
		if name != "ALL" && !slices.Contains(jobspec.DockerCapabilities, name) {
			r.warn("cap_drop", "%s has no effect: no task has such a capability", name)
		}
	}
	for _, name := range jobspec.DockerCapabilities {
		if (slices.Contains(dropped, name) || slices.Contains(dropped, "ALL")) && !slices.Contains(added, name) {
			s.spec.CapDrop = append(s.spec.CapDrop, name)
		}
	}
}

func (s *Service) setSecurityOption(r report, option string) {
	const key = "security_opt"
	name, value, _ := strings.Cut(strings.Replace(option, "=", ":", 1), ":")
	on, err := strconv.ParseBool(cmp.Or(value, "true"))
	switch {
	case name == "no-new-privileges" && err == nil:
		s.spec.NoNewPrivileges = on
	case (name == "seccomp" || name == "apparmor") && value == "unconfined", name == "label" && value == "disable":
		r.warn(key, "%s has no effect: all tasks have the same sandbox", option)
	default:
		r.refuse(key, "%s: all tasks have the same sandbox; leave it out", option)
	}
}

func (s *Service) addTmpfs(target, options string) {
	target = path.Clean(target)
	s.spec.Tmpfs = append(s.spec.Tmpfs, target)
	if options != "" {
		s.spec.TmpfsOptions[target] = options
	}
}

// tmpfsOptions returns the short form of a mount of the type tmpfs.
func tmpfsOptions(v types.ServiceVolumeConfig) string {
	var options []string
	if v.ReadOnly {
		options = append(options, "ro")
	}
	if size := orZero(v.Tmpfs).Size; size > 0 {
		options = append(options, fmt.Sprintf("size=%d", size))
	}
	if mode := orZero(v.Tmpfs).Mode; mode > 0 {
		options = append(options, fmt.Sprintf("mode=%o", mode))
	}
	return strings.Join(options, ",")
}

// limitTo013 removes what release 0.13 does not read. What that release accepted gives a warning.
func (s *Service) limitTo013(r report, c *types.ServiceConfig) {
	p := &s.spec
	noCopy := slices.ContainsFunc(c.Volumes, func(v types.ServiceVolumeConfig) bool { return orZero(v.Volume).NoCopy })
	for _, key := range []struct {
		name           string
		used, accepted bool
	}{
		{"init", p.Init, true},
		{"hostname", p.Hostname != "", true},
		{"read_only", p.ReadOnly, true},
		{"cap_drop", len(p.CapDrop) > 0, true},
		{"ulimits", len(p.Ulimits) > 0, true},
		{"tmpfs", len(p.TmpfsOptions) > 0, true},
		{"healthcheck.start_interval", p.Health.StartInterval != "", true},
		{"volumes.volume.nocopy", noCopy, true},
		{"domainname", p.Domainname != "", false},
		{"group_add", len(p.Groups) > 0, false},
		{"sysctls", len(p.Sysctls) > 0, false},
		{"extra_hosts", len(p.ExtraHosts) > 0, false},
	} {
		if key.used && key.accepted {
			r.warn(key.name, "does not work as in Docker %s", untilFinalized)
		} else if key.used {
			r.refuse(key.name, "is not supported %s", untilFinalized)
		}
	}
	p.container, p.Health.StartInterval = container{}, ""
	for _, target := range slices.Sorted(maps.Keys(p.Volumes)) {
		v := p.Volumes[target]
		v.NoCopy = false
		p.Volumes[target] = v
		if inner := s.mountInside(target); inner != "" {
			r.refuse("volumes", "%s is inside %s, which is not supported %s", inner, target, untilFinalized)
		}
	}
}
