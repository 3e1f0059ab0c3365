package driver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"missingos/scheduler/driver/image"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

// This file describes the programs of before and sidecars to the shim (docs/design/sidecars.md). Each is described by
// the code that describes a command, from the spec that jobspec.Spec.ProgramSpec gives.

// checkPrograms refuses a task whose programs this node cannot run.
func (d *Driver) checkPrograms(t *Task) error {
	s := t.Spec
	if len(s.Programs)+len(s.Scratch)+len(s.Docker.SecretEnv) == 0 {
		return nil
	}
	ownFiles := func(p *jobspec.Program) bool { return p.Own.Image != "" || p.Volumes != nil }
	if (!d.sandbox || s.Host) && (len(s.Scratch) > 0 || slices.ContainsFunc(s.Programs, ownFiles)) {
		return errors.New("scratch, and the images and volumes of programs, need a sandbox, and the task has none here")
	}
	return d.probeShim(shim.ProgramsArgument, "run several programs in a task", &d.shimRunsPrograms)
}

// describePrograms follows the command's description.
func (p *Process) describePrograms(ctx context.Context) error {
	for i, program := range p.Task().Spec.Programs {
		one := p.processFor(i, program)
		described := shim.Program{
			Name: program.Name, Sidecar: program.Sidecar, Delay: p.Task().Spec.Restart.Delay,
			Volumes: slices.Clone(one.Volumes), OwnVolumes: program.Volumes != nil,
		}
		var err error
		if one.Task().Spec.Image != "" {
			described.Dir, err = one.describeInImage(ctx, p)
			described.Tmpfs = one.Task().Spec.Tmpfs
		} else {
			err = one.describeOnHost(program)
		}
		if err != nil {
			return fmt.Errorf("%v: %w", program, err)
		}
		described.Command, described.Env, described.StopSignal = one.Command, one.Env, one.StopSignal
		described.UID, described.GID, described.Groups = one.UID, one.GID, one.Groups
		described.Image, described.ImageDirs, described.Docker = one.Image, one.ImageDirs, one.Docker
		if note := one.Task().ImageNote; note != "" && !strings.Contains(p.Task().ImageNote, note) {
			p.addNote(fmt.Sprintf("%v: %s", program, note))
		}
		p.Further = append(p.Further, described)
	}
	return nil
}

// processFor returns a Process that is only described, and never started. It has the task's sandbox, and the program in
// the place of the command.
func (p *Process) processFor(index int, program *jobspec.Program) *Process {
	t := *p.Task()
	t.Spec, t.ImageNote = t.Spec.ProgramSpec(program), ""
	t.Spec.Volumes = nil // they are open already, and only the command's image fills them
	t.Env = map[string]string{"DC_PROGRAM": program.Name, traceVariable: lookUp(p.Env, traceVariable)}
	maps.Copy(t.Env, p.Task().Env)
	if program.Own.Image != "" {
		t.Pinned = ""
		if index < len(t.PinnedPrograms) {
			t.Pinned = t.PinnedPrograms[index]
		}
	}
	one := &Process{record: p.record, driver: p.driver, name: p.name, dir: p.dir, program: program.Name}
	one.record.Task = &t
	one.Command, one.Env, one.Script, one.StopSignal = nil, nil, nil, t.Spec.StopSignal
	one.Image, one.ImageDirs, one.Docker, one.Volumes = "", nil, nil, nil
	for i, v := range p.Volumes {
		if program.Volumes == nil {
			one.Volumes = append(one.Volumes, shim.Volume{Target: v.Target, Dir: v.Dir, ReadOnly: v.ReadOnly, Of: i})
		}
		for _, own := range program.Volumes {
			if own.Target == v.Target {
				readOnly := v.ReadOnly || own.ReadOnly
				one.Volumes = append(one.Volumes, shim.Volume{Target: own.Path, Dir: v.Dir, ReadOnly: readOnly, Of: i})
			}
		}
	}
	return one
}

func lookUp(env []string, name string) string {
	for _, e := range env {
		if value, ok := strings.CutPrefix(e, name+"="); ok {
			return value
		}
	}
	return ""
}

// describeInImage returns the directory in which the program starts. In a task with an image, the runtime runs it. In
// any other the shim does, as it runs a step of srun.
func (p *Process) describeInImage(ctx context.Context, task *Process) (dir string, _ error) {
	t := p.Task()
	t.ByRoot = false // the task has one user in /dc
	p.UID, p.GID, p.Groups, p.RuntimeDir, p.Home = t.Owner.Uid, t.Owner.Gid, t.Owner.Groups, "", ""
	p.Account = nil
	p.findAccount(ctx)
	rootOfFiles := p.RootID
	if p.Runtime == nil && !p.HasRange() { // as for a step
		rootOfFiles = p.HostID(p.UID)
	}
	img, data, err := p.openImage(ctx, &task.images, rootOfFiles)
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(p.path(p.bundleDir()), 0o755); err != nil {
		return "", err
	}
	if p.Runtime == nil {
		if len(t.Spec.Ulimits) > 0 {
			p.addNote("ulimits hold for a program with an image only if the task has an image too")
		}
		return path.Join("/", cmp.Or(t.Spec.ImageWorkdir(), img.Config.WorkingDir, shim.WorkPath)), nil
	}
	config, err := p.runtimeConfig(img, data)
	if err != nil {
		return "", err
	}
	p.ImageDirs = missingDirs(img, bareVolumes(img, config.Mounts))
	return "", p.writeBundle(config)
}

// describeOnHost is for a program that has the host's files, as its task has.
func (p *Process) describeOnHost(program *jobspec.Program) error {
	t := p.Task()
	if program.Own.User != "" {
		u, err := p.programUser()
		if err != nil {
			return err
		}
		if u.UID != p.UID {
			p.RuntimeDir, p.Home, p.Account = "", "", map[string]string{}
			if known, err := lookUpUser(&image.Image{Root: "/"}, t.Spec.User); err == nil && known.Name != "" {
				p.Account = map[string]string{"HOME": known.Home, "USER": known.Name, "LOGNAME": known.Name}
			}
		}
		p.UID, p.GID, p.Groups = u.UID, u.GID, u.Groups
		p.addDeviceGroups()
	}
	p.describe(nil)
	return nil
}

// programUser gives the ids of a program without an image that names a user.
func (p *Process) programUser() (*image.User, error) {
	t := *p.Task()
	if t.Spec.OwnUsers {
		u, err := lookUpUser(&image.Image{Root: "/"}, t.Spec.User)
		if err != nil {
			return nil, fmt.Errorf("on this node, %w", err)
		}
		if u.UID >= dc.LastImageID && u.UID != p.OwnerUID || u.GID >= dc.LastImageID && u.GID != p.OwnerGID {
			return nil, fmt.Errorf("user: with own-users, its uid and gid must be below %d", dc.LastImageID)
		}
		u.Groups = slices.DeleteFunc(u.Groups, func(gid uint32) bool { return gid >= dc.LastImageID })
		return u, nil
	}
	t.Owner = cmp.Or(t.submitter, t.Owner)
	changed, err := t.asUser()
	if err != nil {
		return nil, err
	}
	o := changed.Owner
	switch own := uint32(os.Geteuid()); {
	case own != 0 && own != o.Uid:
		return nil, fmt.Errorf("this node's daemon runs as uid %d and cannot run programs of uid %d", own, o.Uid)
	case slices.ContainsFunc(append([]uint32{o.Uid, o.Gid}, o.Groups...), dc.IsImageID):
		return nil, errImageIDs
	case p.Sandbox && (changed.hasID(0) && !p.Task().hasID(0) || o.Uid == 0 && p.Task().Owner.Uid != 0):
		// The sandbox of another user lacks what keeps root in.
		return nil, errors.New("user: a program can be root, or in its group, only if the task's user is too")
	}
	return &image.User{UID: o.Uid, GID: o.Gid, Groups: o.Groups}, nil
}
