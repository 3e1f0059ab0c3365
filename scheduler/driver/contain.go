package driver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync/atomic"

	"missingos/scheduler/driver/internal/mounter"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

func (t *Task) contained() bool { return t.Contained && !t.Spec.Host }

func (t *Task) hasID(id uint32) bool {
	return t.Owner.Uid == id || t.Owner.Gid == id || slices.Contains(t.Owner.Groups, id)
}

// checkSandbox refuses a task that needs a sandbox and would get none, and secrets that cannot be delivered.
func (d *Driver) checkSandbox(t *Task) error {
	s := t.Spec
	switch none := !d.sandbox || s.Host; {
	case none && t.contained():
		return errors.New("it must be contained, and this node cannot make sandboxes: see dcctl doctor")
	case none && s.Private:
		return errors.New("a private network needs a sandbox, and the task has none on this node")
	case none && len(s.Secrets) > 0:
		return errors.New("secrets need a sandbox, and the task has none on this node")
	case none && len(s.Volumes) > 0:
		return errors.New("volumes need a sandbox, and the task has none on this node")
	case none && s.OwnUsers:
		return errors.New("own-users needs a sandbox, and the task has none on this node")
	case t.contained() && t.hasID(dc.ContainedRoot):
		return fmt.Errorf("the id %d is reserved for the root of contained tasks", dc.ContainedRoot)
	case t.Format013 &&
		slices.ContainsFunc(append([]uint32{t.Owner.Uid, t.Owner.Gid}, t.Owner.Groups...), dc.IsImageID):
		return errImageIDs
	}
	for _, name := range s.Secrets {
		if _, ok := t.Secrets[name]; !ok || !filepath.IsLocal(name) {
			return fmt.Errorf("this node was not given the secret %q", name)
		}
	}
	if len(s.Volumes) > 0 {
		return d.probeShim(shim.VolumesArgument, "mount volumes", &d.shimMountsVolumes)
	}
	if t.contained() || len(s.Secrets) > 0 {
		return d.checkShim()
	}
	return nil
}

// checkShim refuses a dc-shim that is older than the daemon. It would ignore what it does not know in a brief.
func (d *Driver) checkShim() error {
	return d.probeShim(shim.ProbeArgument, "contain tasks", &d.shimChecked)
}

func (d *Driver) probeShim(argument, ability string, passed *atomic.Bool) error {
	if passed.Load() {
		return nil
	}
	cmd := exec.Command(d.cfg.Shim[0], slices.Concat(d.cfg.Shim[1:], []string{argument})...)
	cmd.Args[0] = "dc-shim"
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s cannot %s (%v); install the one that came with dcd", d.cfg.Shim[0], ability, err)
	}
	passed.Store(true)
	return nil
}

// contain fills in what confines a contained task (docs/design/containment.md). It gets a user namespace only if it has
// an id 0, or its image may give it one. For any other task the namespace would map each of its ids to itself.
// A task with own-users gets its range here, contained or not.
func (p *Process) contain(ctx context.Context) error {
	t := p.Task()
	if t.Spec.OwnUsers {
		if err := p.takeOwnUsers(); err != nil {
			return err
		}
	}
	if p.Contained = t.contained(); !p.Contained {
		return nil
	}
	if !p.HasRange() && (t.hasID(0) || t.ByRoot && t.Spec.Image != "") {
		p.RootID, t.RootID = dc.ContainedRoot, dc.ContainedRoot
	}
	if p.DiskBytes = t.Spec.Need[work.Disk] * dc.MiB; p.DiskBytes == 0 {
		return nil
	}
	p.Reusable = false
	if err := makeDisk(ctx, p.driver.diskImage(p.name), p.DiskBytes); err != nil {
		return fmt.Errorf("its disk cannot be made: %w", err)
	}
	return nil
}

// secretsFile returns a descriptor from which the shim reads the secrets, and takes them out of the task.
func (p *Process) secretsFile() (int, error) {
	t, named := p.Task(), map[string][]byte{}
	for _, name := range t.Spec.Secrets {
		named[t.Spec.SecretFile(name)] = t.Secrets[name]
	}
	t.Secrets = nil
	return shim.MemoryFile(named)
}

// ContainmentGaps lists what this node cannot do for contained tasks. Each entry has the form "fault; advice".
func (d *Driver) ContainmentGaps() (gaps []string) {
	if !d.sandbox {
		return []string{"only tasks with host: true can run; run the daemon as root, where it may create namespaces"}
	}
	if err := d.checkShim(); err != nil {
		gaps = append(gaps, err.Error())
	}
	if err := probeUserNamespace(shim.IDMappings(dc.ContainedRoot)); err != nil {
		gaps = append(gaps, fmt.Sprintf("root's tasks cannot run, for want of user namespaces (%v); "+
			"raise the sysctl user.max_user_namespaces, and run the daemon outside any user namespace", err))
	}
	if _, err := mounter.FindProgram("mke2fs"); err != nil {
		gaps = append(gaps, "tasks with disk cannot run, because mke2fs is missing; install e2fsprogs")
	} else if _, err := os.Stat(mounter.LoopControl); err != nil {
		gaps = append(gaps, "tasks with disk cannot run, because there are no loop devices; run modprobe loop")
	}
	gaps = append(gaps, socketGaps(shim.LandlockABI())...)
	if d.nests() && shim.LandlockABI() >= shim.SocketFilesABI {
		gaps = append(gaps, "tasks without an image can reach the host's world-writable sockets "+
			"outside /run and /tmp; make sure that there are none, or leave out --nested-containers")
	}
	if slices.ContainsFunc(d.Running(), func(p *Process) bool { return !p.Contained && !p.Task().Spec.Host }) {
		gaps = append(gaps, "tasks that began in mode open are not contained; restart their jobs")
	}
	return gaps
}

// socketGaps lists the host's Unix sockets that a version of Landlock leaves in reach.
func socketGaps(abi int) (gaps []string) {
	if abi < shim.AbstractSocketsABI {
		gaps = append(gaps, "tasks without a private network can reach the host's abstract sockets; "+
			"install Linux 6.12 or later with Landlock")
	}
	if abi < shim.SocketFilesABI {
		gaps = append(gaps, "tasks without an image can reach the host's world-writable sockets "+
			"outside /run and /tmp; install Linux 7.1 or later with Landlock")
	}
	return gaps
}
