package jobspec

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"missingos/srv/dc"
)

// This file has the programs that a task runs besides its command (docs/man/dc-sidecars.md).

// CommandName stands for the command where a program is named. No program has this name.
const CommandName = "command"

// A Program is an item of before or of sidecars.
type Program struct {
	Name    string
	Sidecar bool
	// Own has the keys of the item, and defaults for the rest. [Spec.ProgramSpec] gives what is run.
	Own *Spec
	// Volumes are sorted by path. If they are nil, it has the task's volumes and scratch at their targets.
	Volumes []ProgramVolume
}

// A ProgramVolume gives a program one of the task's volumes or scratch directories at a path of its own.
type ProgramVolume struct {
	Path, Target string
	ReadOnly     bool
}

// String names the program in a message.
func (p *Program) String() string {
	if p.Sidecar {
		return "sidecar " + p.Name
	}
	return "before " + p.Name
}

// ProgramSpec returns s with a program in the place of its command. A program with an image of its own inherits nothing
// that belongs to the task's image. The result still has the task's volumes, and no programs.
func (s *Spec) ProgramSpec(p *Program) *Spec {
	run, own := *s, p.Own
	run.Programs, run.Command, run.Args, run.Script = nil, own.Command, own.Args, ""
	run.Stdin, run.Stdout, run.Stderr, run.Append = "", "", "", false
	run.Health, run.Live, run.NoImageHealth = own.Health, own.Live, true
	d := &run.Docker
	if d.Attach = false; own.Image != "" {
		run.Image, run.Env, run.User, run.Workdir, run.StopSignal, run.Tmpfs = own.Image, nil, "", "", 0, nil
		d.Init, d.ReadOnly, d.NoNewPrivileges, d.Groups, d.CapDrop = false, false, false, nil, nil
		d.TmpfsOptions, d.SecretEnv, d.SecretPaths = nil, nil, nil
	}
	run.User, run.Workdir = cmp.Or(own.User, run.User), cmp.Or(own.Workdir, run.Workdir)
	run.StopSignal = cmp.Or(own.StopSignal, run.StopSignal)
	run.Env, run.Tmpfs = merged(run.Env, own.Env), union(run.Tmpfs, own.Tmpfs)
	d.Init, d.ReadOnly = d.Init || own.Docker.Init, d.ReadOnly || own.Docker.ReadOnly
	d.NoNewPrivileges = d.NoNewPrivileges || own.Docker.NoNewPrivileges
	d.Groups, d.CapDrop = union(d.Groups, own.Docker.Groups), union(d.CapDrop, own.Docker.CapDrop)
	d.TmpfsOptions = merged(d.TmpfsOptions, own.Docker.TmpfsOptions)
	d.SecretEnv = merged(d.SecretEnv, own.Docker.SecretEnv)
	d.SecretPaths = merged(d.SecretPaths, own.Docker.SecretPaths)
	maps.DeleteFunc(d.SecretEnv, func(name, _ string) bool { _, set := own.Env[name]; return set })
	return &run
}

func merged(inherited, own map[string]string) map[string]string {
	all := map[string]string{}
	maps.Copy(all, inherited)
	maps.Copy(all, own)
	return all
}

func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// Program returns the program of that name, or nil.
func (s *Spec) Program(name string) *Program {
	if i := slices.IndexFunc(s.Programs, func(p *Program) bool { return p.Name == name }); i >= 0 {
		return s.Programs[i]
	}
	return nil
}

// programsNeedSandbox tells whether a program has other files than the task's command.
func (s *Spec) programsNeedSandbox() bool {
	return slices.ContainsFunc(s.Programs, func(p *Program) bool { return p.Own.Image != "" || p.Volumes != nil })
}

func (s *Spec) programsHaveImages() bool {
	return slices.ContainsFunc(s.Programs, func(p *Program) bool { return p.Own.Image != "" })
}

// scratch keeps the paths sorted, so that their order in a spec does not restart tasks.
func (s *Spec) scratch() value {
	return value{listForm, func(dir string) error {
		switch err := checkTargetBy(Within, dir); {
		case err != nil:
			return fmt.Errorf("%.80s: %w", dir, err)
		case slices.Contains(s.Scratch, path.Clean(dir)):
			return fmt.Errorf("%.80s is given twice", dir)
		case len(s.Scratch) == dc.MaxScratch:
			return fmt.Errorf("more than %d (MaxScratch)", dc.MaxScratch)
		}
		s.Scratch = append(s.Scratch, path.Clean(dir))
		slices.Sort(s.Scratch)
		return nil
	}, func() []string { return slices.Clone(s.Scratch) }}
}

// targets lists the paths of the volumes and of the scratch directories.
func (s *Spec) targets() []string {
	all := slices.Clone(s.Scratch)
	for _, v := range s.Volumes {
		all = append(all, v.Target)
	}
	return all
}

func (p *parser) checkPrograms() error {
	s := p.spec
	for _, key := range []string{"scratch", "before", "sidecars"} {
		if where, said := p.seen[key]; said && (s.MapReduce.Enabled || s.FromSbatch()) {
			return refuse(where, "%s is not for mapreduce or sbatch", key)
		}
	}
	if len(s.Scratch) > 0 && s.Host {
		return refuse(p.seen["scratch"], "scratch needs a sandbox: leave out host, and use the task's directory")
	}
	if err := s.checkMountPaths(s.targets()); err != nil && len(s.Scratch) > 0 {
		return refuse(p.seen["scratch"], "scratch: %v", err)
	}
	for _, program := range s.Programs {
		if err := p.checkProgram(program); err != nil {
			return err
		}
	}
	return nil
}

// checkMountPaths refuses paths that cannot all be mounted beside the tmpfs of s.
func (s *Spec) checkMountPaths(paths []string) error {
	for i, name := range paths {
		if err := checkTarget(name); err != nil && !s.Docker.Enabled {
			return fmt.Errorf("%.80s: %w", name, err)
		}
		for _, other := range paths[:i] {
			if name == other {
				return fmt.Errorf("two things are mounted at %.80s", name)
			} else if Overlap(name, other) && !s.Docker.Enabled {
				return fmt.Errorf("%.80s and %.80s overlap; that needs an image with docker: true", other, name)
			}
		}
		for _, dir := range s.Tmpfs {
			if dir == name || Within(dir, name) && !s.Docker.Enabled {
				return fmt.Errorf("the tmpfs %.80s is in %.80s", dir, name)
			}
		}
	}
	return nil
}

// checkProgram applies the rules of a command to what the program will run with.
func (p *parser) checkProgram(program *Program) error {
	s, own := p.spec, p.programs[program]
	run := s.ProgramSpec(program)
	fail := func(key, format string, args ...any) error {
		return refuse(cmp.Or(own.seen[key], own.seen["name"]), "%v: %s", program, fmt.Sprintf(format, args...))
	}
	paths := s.targets()
	if program.Volumes != nil {
		paths = nil
	}
	for _, v := range program.Volumes {
		if paths = append(paths, v.Path); !slices.Contains(s.targets(), v.Target) {
			return fail("volumes", "volumes: %.80s is neither in the task's volumes nor in its scratch", v.Target)
		}
	}
	switch {
	case len(run.Command) == 0 && program.Own.Image == "" && (s.Image == "" || run.Args == nil):
		return fail("name", "it needs a command or an image")
	case s.Host && (run.Image != "" || program.Volumes != nil):
		return fail("image", "image and volumes need a sandbox: leave out host")
	case program.Own.User != "" && run.Image != "" && s.Image == "" && !s.OwnUsers:
		return fail("user", "its image has only the task's user; give the task an image, or own-users: true")
	case s.Image == "" && (slices.Contains(run.Tmpfs, "/run") || slices.Contains(run.Tmpfs, "/var/run")):
		return fail("tmpfs", "tmpfs: /run has the sandbox's own files; give the task an image, or leave it out")
	case !s.Kind.Endless() && run.Health.Wanted():
		p.warn(own.seen["health"], "%v: health has no effect, since only a service is ready or not", program)
	}
	if err := run.checkMountPaths(paths); err != nil {
		return fail("volumes", "%v", err)
	}
	// The checks of a spec then see the program's own keys, and none of the task's volumes.
	run.Volumes, run.NoImageHealth, own.spec = nil, false, run
	err := cmp.Or(own.checkContainer(), own.checkDocker(), own.checkSecretUses(paths))
	if own.spec.Image = ""; err == nil { // the image's check does not stand in for a missing one
		err = cmp.Or(own.checkCheck("health", &run.Health), own.checkCheck("live", &run.Live))
	}
	return err
}

func (p *Program) volumes() value {
	set := func(item string) error {
		name, rest, _ := strings.Cut(item, "=")
		target, readOnly := strings.CutSuffix(rest, ":ro")
		if !readOnly {
			target, readOnly = strings.CutSuffix(rest, ":read-only")
		}
		if err := checkTargetBy(Within, name); err != nil {
			return fmt.Errorf("%.80s: %w", name, err)
		}
		p.Volumes = append(p.Volumes, ProgramVolume{path.Clean(name), path.Clean(cmp.Or(target, name)), readOnly})
		slices.SortFunc(p.Volumes, func(a, b ProgramVolume) int { return strings.Compare(a.Path, b.Path) })
		if len(p.Volumes) > MaxDockerVolumes {
			return fmt.Errorf("more than %d (MaxDockerVolumes)", MaxDockerVolumes)
		}
		return nil
	}
	return value{mapForm, set, func() (all []string) {
		for _, v := range p.Volumes {
			all = append(all, v.Path+"="+v.Target+map[bool]string{true: ":ro"}[v.ReadOnly])
		}
		return all
	}}
}
