package driver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	specs "github.com/opencontainers/runtime-spec/specs-go"

	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
)

// A Volume is an inode of /dc/data that a task has mounted.
type Volume struct {
	Name          string // by which the shim finds it in the root of the task's tree
	Ino           uint64
	Dir, ReadOnly bool
}

// Exclusive tells whether the task has an exclusive volume.
func (t *Task) Exclusive() bool {
	return slices.ContainsFunc(t.Spec.Volumes, func(v jobspec.Volume) bool { return v.Exclusive })
}

// openVolumes tells the shim what to mount. It blocks while another task holds an exclusive volume. The task's user
// must be known by now.
func (p *Process) openVolumes(ctx context.Context) error {
	if err := p.openLocalVolumes(ctx); err != nil {
		return err
	}
	t := p.Task()
	for _, dir := range t.Spec.Scratch {
		p.Volumes = append(p.Volumes, shim.Volume{Target: dir, Dir: true, Scratch: true})
	}
	wanted := slices.DeleteFunc(slices.Clone(t.Spec.Volumes), func(v jobspec.Volume) bool { return v.Source == "" })
	if len(wanted) == 0 {
		return nil
	}
	if !p.Tree || p.driver.cfg.Volumes == nil {
		return errors.New("volumes need /dc, and this node does not mount it")
	}
	found, err := p.driver.cfg.Volumes(ctx, t)
	if err != nil {
		return err
	}
	if len(found) != len(wanted) {
		return fmt.Errorf("the leader has found %d of %d volumes", len(found), len(wanted))
	}
	for i, v := range wanted {
		if v.DiskMiB > 0 {
			if err := p.openDisk(ctx, v, found[i]); err != nil {
				return err
			}
			continue
		}
		name := fmt.Sprint(".volume-", i)
		t.Volumes = append(t.Volumes, Volume{Name: name, Ino: found[i].Ino, Dir: found[i].Dir, ReadOnly: v.ReadOnly})
		p.Volumes = append(p.Volumes, shim.Volume{Target: v.Target, InTree: name, Dir: found[i].Dir, ReadOnly: v.ReadOnly})
	}
	return nil
}

// volumeMounts has the runtime take the volumes from the sandbox. It follows the image's symbolic links itself, so
// that it can refuse those that lead to what the sandbox provides.
func (p *Process) volumeMounts(imageRoot string) (mounts []specs.Mount, _ error) {
	targets, err := shim.ResolveTargets(imageRoot, p.Volumes)
	for i, target := range targets {
		if info, err := os.Lstat(imageRoot + target); err == nil && info.IsDir() && p.seeds(target, p.Volumes[i]) {
			p.Volumes[i].Seed = target
		}
		mounts = append(mounts, p.volumeMount(i, target))
	}
	return mounts, err
}

func (p *Process) volumeMount(i int, target string) specs.Mount {
	m := specs.Mount{Destination: target, Type: "bind", Source: shim.VolumePath(i), Options: []string{"bind"}}
	if p.program != "" {
		m.Source = shim.VolumePath(p.Volumes[i].Of)
	}
	if p.RootID == 0 || p.program != "" && p.Volumes[i].ReadOnly { // see bind
		if m.Options = append(m.Options, "nosuid", "nodev"); p.Volumes[i].ReadOnly {
			m.Options = append(m.Options, "ro")
		}
	}
	return m
}

// seeds tells whether a volume gets the image's content while it is empty. Links below /tmp have not been followed.
func (p *Process) seeds(target string, v shim.Volume) bool {
	return p.HasRange() && v.Dir && !v.ReadOnly && !v.Scratch && !jobspec.Within(target, "/tmp")
}
