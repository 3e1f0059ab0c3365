package compose

import (
	"cmp"
	"maps"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/units"
	"missingos/srv/dc/work"
)

// This file puts the specs of sidecars into the spec of their host.

// sidecarVolumes is where a task has the volumes that only its sidecars mount.
const sidecarVolumes = "/.sidecars"

// A program has the keys of an item of sidecars that a translation sets.
type program struct {
	Name            string            `yaml:"name"`
	Image           string            `yaml:"image"`
	Command         []string          `yaml:"command,omitempty"`
	Args            *[]string         `yaml:"args,omitempty"`
	User            string            `yaml:"user,omitempty"`
	Workdir         string            `yaml:"workdir,omitempty"`
	Env             map[string]string `yaml:"env"`
	Volumes         map[string]string `yaml:"volumes"` // empty for none
	Tmpfs           []string          `yaml:"tmpfs,omitempty"`
	TmpfsOptions    map[string]string `yaml:"tmpfs-options,omitempty"`
	StopSignal      string            `yaml:"stop-signal,omitempty"`
	Init            bool              `yaml:"init,omitempty"`
	Groups          []string          `yaml:"groups,omitempty"`
	ReadOnly        bool              `yaml:"read-only,omitempty"`
	CapDrop         []string          `yaml:"cap-drop,omitempty"`
	NoNewPrivileges bool              `yaml:"no-new-privileges,omitempty"`
	Health          health            `yaml:"health,omitempty"`
}

// runningSidecars are those that the service's job has.
func (s *Service) runningSidecars() []*Service {
	if s.oneOff {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(s.Sidecars), func(side *Service) bool { return side.Replicas == 0 })
}

// withSidecars returns the spec of the service's whole task.
func (s *Service) withSidecars() spec {
	task := s.spec
	task.Volumes = maps.Clone(task.Volumes)
	for _, side := range s.runningSidecars() {
		task.addSidecar(strings.ToLower(side.Name), &side.spec)
	}
	return task
}

func (task *spec) addSidecar(name string, own *spec) {
	p := program{
		Name: name, Image: own.Image, Command: own.Command, Args: own.Args, User: own.User, Workdir: own.Workdir,
		Env: own.Env, Volumes: map[string]string{}, Tmpfs: own.Tmpfs, TmpfsOptions: own.TmpfsOptions,
		StopSignal: own.StopSignal, Init: own.Init, Groups: own.Groups, ReadOnly: own.ReadOnly, CapDrop: own.CapDrop,
		NoNewPrivileges: own.NoNewPrivileges,
	}
	if len(own.Health.Command) > 0 {
		p.Health = own.Health
	}
	for _, at := range slices.Sorted(maps.Keys(own.Volumes)) {
		v := own.Volumes[at]
		target := task.targetOf(v)
		if target == "" {
			target = path.Join(sidecarVolumes, name, url.QueryEscape(strings.TrimPrefix(at, "/")))
			task.Volumes[target] = v
		}
		if p.Volumes[at] = target; v.ReadOnly {
			p.Volumes[at] += ":ro"
		}
	}
	task.Sidecars = append(task.Sidecars, p)
	task.Secrets, task.Constraints = union(task.Secrets, own.Secrets), union(task.Constraints, own.Constraints)
	task.addResources(own)
	if own.Grace != "" && graceOf(own) > graceOf(task) {
		task.Grace = own.Grace
	}
}

// targetOf returns where the task has a volume that can stand for v, or "".
func (task *spec) targetOf(v volume) string {
	for _, target := range slices.Sorted(maps.Keys(task.Volumes)) {
		if has := task.Volumes[target]; has.Source == v.Source && (v.ReadOnly || !has.ReadOnly) {
			return target
		}
	}
	return ""
}

func union(a, b []string) []string {
	a = slices.Clone(a)
	for _, item := range b {
		a = appendNew(a, item)
	}
	return a
}

func graceOf(s *spec) time.Duration {
	const dockers = "10s" // and that of a spec
	d, _ := units.ParseDuration(cmp.Or(s.Grace, dockers))
	return d
}

// addResources adds the reservations of a sidecar to the task's. The task has a limit only if both have one.
func (task *spec) addResources(own *spec) {
	sum := func(a, b string) string {
		first, err1 := jobspec.ParseAmount(work.Memory, a)
		second, err2 := jobspec.ParseAmount(work.Memory, b)
		if err1 != nil || err2 != nil {
			return noLimit
		}
		return work.Memory.Format(first + second)
	}
	limit := sum(cmp.Or(task.MemoryLimit, task.Memory), cmp.Or(own.MemoryLimit, own.Memory))
	if task.Memory, task.MemoryLimit = sum(task.Memory, own.Memory), limit; limit == task.Memory {
		task.MemoryLimit = ""
	}
	if task.CPU += own.CPU; task.CPULimit > 0 && own.CPULimit > 0 {
		task.CPULimit += own.CPULimit
	} else {
		task.CPULimit = 0
	}
}

// reviewSidecars says what a task shares that the containers of Docker would not.
func (t *translation) reviewSidecars(host *Service) {
	if len(host.runningSidecars()) == 0 {
		return
	}
	task, files := host.withSidecars(), map[string]string{}
	for _, s := range append([]*Service{host}, host.runningSidecars()...) {
		r, own := t.report("services", s.Name), &s.spec
		for _, secret := range own.Secrets {
			file, name, _ := strings.Cut(secret, "=")
			if files[file] = cmp.Or(files[file], name); files[file] != name {
				r.refuse("secrets", "the programs of a task share /run/secrets, and %s is another secret there; "+
					"give it another target", file)
			}
		}
		if len(union(nil, own.Secrets)) < len(union(nil, task.Secrets)) {
			r.warn("", "it can read all secrets of %s and its sidecars, because they are one task", host.Name)
		}
		if own.MemoryLimit != noLimit && task.MemoryLimit == noLimit || own.CPULimit > 0 && task.CPULimit == 0 {
			r.warn("", "a limit of memory or CPU has no effect unless %s and all its sidecars have one", host.Name)
		}
		for _, at := range slices.Sorted(maps.Keys(own.Volumes)) {
			if v := own.Volumes[at]; !v.ReadOnly && !v.NoCopy && host.spec.targetOf(v) == "" {
				r.warn("volumes", "%s does not get the files of the image, because this is a sidecar", at)
			}
		}
	}
}
