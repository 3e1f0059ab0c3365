package jobspec

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"missingos/srv/dc/work"
)

// This file has the keys that adjust the container of an image.

// ImageWorkdir returns the key workdir if it names a directory of the image, and not one of /dc/data.
func (s *Spec) ImageWorkdir() string {
	if checkWorkdir(s.Workdir) == nil {
		return ""
	}
	return s.Workdir
}

// HealthWith returns the readiness check of a task whose image has the check of, which may be nil. A spec that names
// no check of its own changes those settings of the image's in which it differs from the defaults.
func (s *Spec) HealthWith(of *Check) *Check {
	if of == nil || s.Health.Wanted() || s.NoImageHealth || !s.Kind.Endless() {
		return &s.Health
	}
	c, usual := *of, defaults().Health
	c.Interval = changed(s.Health.Interval, usual.Interval, c.Interval)
	c.Timeout = changed(s.Health.Timeout, usual.Timeout, c.Timeout)
	c.Grace = changed(s.Health.Grace, usual.Grace, c.Grace)
	if s.Health.StartInterval != 0 || !s.Docker.Enabled {
		c.StartInterval = s.Health.StartInterval
	}
	c.Failures = changed(s.Health.Failures, usual.Failures, c.Failures)
	return &c
}

func changed[T comparable](v, usual, otherwise T) T {
	if v == usual {
		return otherwise
	}
	return v
}

func checkAbsolute(v string) error {
	if !path.IsAbs(v) {
		return fmt.Errorf("%.80q is not an absolute path, such as one in %s", v, DataPath)
	}
	return nil
}

// tmpfs keeps the paths sorted, so that a directory is mounted before those in it.
func (s *Spec) tmpfs() value {
	v := list(listForm, &s.Tmpfs, func(v string) (string, error) {
		return path.Clean(v), cmp.Or(checkAbsolute(v), checkVolumePath("path", v), s.checkTmpfs(path.Clean(v)))
	}, same)
	add := v.set
	v.set = func(item string) error {
		defer func() { slices.Sort(s.Tmpfs) }()
		return add(item)
	}
	return v
}

func (s *Spec) checkTmpfs(dir string) error {
	switch {
	case dir == "/":
		return errors.New("the root directory cannot be a tmpfs")
	case slices.Contains(s.Tmpfs, dir):
		return fmt.Errorf("%.80s is given twice", dir)
	case len(s.Tmpfs) == MaxVolumes:
		return fmt.Errorf("more than %d (MaxVolumes)", MaxVolumes)
	case dir == "/dev/shm": // it is one anyway
		return nil
	}
	for _, reserved := range reservedTargets {
		if Within(dir, reserved) {
			return fmt.Errorf("the sandbox provides %s", reserved)
		}
	}
	return nil
}

// Within tells whether a clean path is dir or lies in it.
func Within(p, dir string) bool { return strings.HasPrefix(p+"/", dir+"/") }

func (s *Spec) shm() value {
	return scalar(amountForm, &s.ShmMiB, func(v string) (int64, error) {
		var size work.Amount
		err := amount(&size, work.Memory, 1).set(v)
		return size[work.Memory], err
	}, work.Memory.Format)
}

func (p *parser) checkContainer() error {
	switch s := p.spec; {
	case s.ImageWorkdir() != "" && !s.FromSbatch() && (s.Image == "" || s.MapReduce.Enabled):
		return refuse(p.seen["workdir"], "workdir: %v", checkWorkdir(s.Workdir))
	case len(s.Tmpfs) > 0 && s.Image == "":
		return refuse(p.seen["tmpfs"], "tmpfs needs an image; other tasks have /dev/shm")
	case s.ShmMiB > 0 && s.Host:
		return refuse(p.seen["shm"], "shm needs a sandbox: leave out host")
	case s.NoImageHealth && s.Health.Wanted():
		return refuse(p.seen["health.disable"], "health.disable: leave it out, or the check")
	}
	for _, dir := range p.spec.Tmpfs {
		for _, v := range p.spec.Volumes {
			if dir == v.Target || Within(dir, v.Target) && !p.spec.Docker.Enabled {
				return refuse(p.seen["tmpfs"], "tmpfs: %.80s is in the volume %.80s", dir, v.Target)
			}
		}
	}
	return nil
}

// UsesImagePorts tells whether the ExposedPorts of the image stand for the ports of a service.
func (s *Spec) UsesImagePorts() bool {
	return s.Image != "" && len(s.Ports) == 0 && !s.Private && s.Kind.Endless()
}

// TaskPorts is [Spec.ServicePorts] for a task that has these ports of its node. Those of an image are called tcpNUMBER.
func (s *Spec) TaskPorts(numbers []uint32) []Port {
	if !s.UsesImagePorts() {
		return s.ServicePorts()
	}
	ports := make([]Port, len(numbers))
	for i, n := range numbers {
		ports[i] = Port{fmt.Sprint("tcp", n), int(n)}
	}
	return ports
}

// MayHavePort tells whether a port of that name is the spec's, or can be its image's.
func (s *Spec) MayHavePort(name string) bool {
	number, tcp := strings.CutPrefix(name, "tcp")
	return s.Port(name) >= 0 || s.UsesImagePorts() && tcp && digits.MatchString(number)
}
