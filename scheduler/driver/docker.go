package driver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"

	specs "github.com/opencontainers/runtime-spec/specs-go"

	"missingos/scheduler/driver/image"
	"missingos/scheduler/driver/internal/mounter"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/driver/tools"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

// This file has the process of a task with `docker: true`, and docker_mounts.go its files (docs/design/containers.md).

const dockerShmBytes = 64 * dc.MiB

// Hostname is the name that the task sees as its own. With docker and a private network, it is the same on every node.
func (t *Task) Hostname() string {
	d := &t.Spec.Docker
	if d.Hostname != "" {
		return d.Hostname
	}
	if !d.Enabled || !t.Spec.Private {
		name, _ := os.Hostname() // uname(2) does not fail
		return name
	}
	suffix := ""
	if index := t.Spec.Index(t.Attempt.GetTask()); index > 0 {
		suffix = fmt.Sprint("-", index)
	}
	return t.Job[:min(len(t.Job), jobspec.MaxNameLength-len(suffix))] + suffix
}

// prepareDocker completes the brief. It follows becomeUser, and comes before the environment is made.
func (p *Process) prepareDocker(ctx context.Context, img *image.Image) error {
	d, t := p.driver, p.Task()
	// The shim has learnt both in one release.
	if err := d.probeShim(mounter.ProbeArgument, "run images as Docker does", &d.disks.shimChecked); err != nil {
		return err
	}
	want := &t.Spec.Docker
	_, specHasHome := t.Spec.Env["HOME"]
	imageHasHome := slices.ContainsFunc(img.Config.Env, func(e string) bool { return strings.HasPrefix(e, "HOME=") })
	p.Docker = &shim.Docker{
		Hostname: t.Hostname(), Domainname: want.Domainname, Sysctls: want.Sysctls,
		ReadOnly: want.ReadOnly, FixedHome: specHasHome || imageHasHome,
	}
	for _, name := range slices.Sorted(maps.Keys(want.SecretEnv)) {
		p.Docker.SecretEnv = append(p.Docker.SecretEnv, name+"="+p.secretFile(want.SecretEnv[name]))
	}
	for _, h := range want.ExtraHosts {
		if h.Address == jobspec.HostGateway {
			node, err := net.DefaultResolver.LookupNetIP(ctx, "ip4", t.NodeHost) // a private network has no IPv6
			if err != nil {
				return fmt.Errorf("extra-hosts: %s: %v", jobspec.HostGateway, err)
			}
			if h.Address = node[0].Unmap().String(); node[0].IsLoopback() && t.Spec.Private {
				p.addNote(h.Host + " does not lead to its node, whose address is on the loopback")
			}
		}
		p.Docker.ExtraHosts += h.Address + "\t" + h.Host + "\n"
	}
	p.ShmBytes, p.OwnProgram = cmp.Or(p.ShmBytes, dockerShmBytes), true
	return p.takeDockerAccount(img)
}

// takeDockerAccount gives the task the home and the groups that the image has for its user, also for root and for a uid
// without an account. Its ids in /dc stay as they are.
func (p *Process) takeDockerAccount(img *image.Image) error {
	t := p.Task()
	u, err := img.LookUp(cmp.Or(t.Spec.User, img.Config.User))
	if err != nil {
		return err
	}
	p.Account = map[string]string{"HOME": cmp.Or(u.Home, "/")}
	added, err := img.LookUpGroups(t.Spec.Docker.Groups)
	switch {
	case err != nil:
		return fmt.Errorf("groups: %v", err)
	case !p.HasRange() && len(added) > 0: // they would be groups of the host
		return errors.New("groups needs user namespaces, and this node has none; see dcctl doctor")
	case !p.HasRange():
		return nil
	case slices.ContainsFunc(added, func(gid uint32) bool { return gid >= dc.LastImageID && gid != u.GID }):
		return fmt.Errorf("groups: a further group must have a gid below %d", dc.LastImageID)
	}
	own := slices.DeleteFunc(u.Groups, func(gid uint32) bool { return gid >= dc.LastImageID })
	ofOwner := slices.DeleteFunc(p.Groups, func(gid uint32) bool { return slices.Contains(own, gid) })
	p.GID, t.StartGID, p.Docker.Groups = u.GID, p.HostID(u.GID), slices.Concat(ofOwner, added)
	p.Groups = slices.Compact(slices.Sorted(slices.Values(slices.Concat(p.Docker.Groups, own, []uint32{u.GID}))))
	return nil
}

// dockerEnv has the variables that the image's and the spec's are added to.
func (p *Process) dockerEnv() map[string]string {
	return map[string]string{
		"PATH": basicPath, "HOME": p.Account["HOME"], "HOSTNAME": p.Docker.Hostname, "DC_ROOT": shim.TreePath,
	}
}

// likeDocker changes the container of a plain job.
func (p *Process) likeDocker(config *specs.Spec) {
	want, process, linux := &p.Task().Spec.Docker, config.Process, config.Linux
	linux.Namespaces = append(linux.Namespaces, specs.LinuxNamespace{Type: specs.PIDNamespace})
	linux.ReadonlyPaths = strings.Fields("/proc/bus /proc/fs /proc/irq /proc/sys /proc/sysrq-trigger")
	linux.MaskedPaths = strings.Fields(`/proc/acpi /proc/asound /proc/kcore /proc/keys /proc/latency_stats
		/proc/sched_debug /proc/scsi /proc/timer_list /proc/timer_stats /sys/devices/virtual/powercap /sys/firmware`)
	config.Root.Readonly = want.ReadOnly
	if want.Attach { // that process is also an init
		process.Args = tools.HoldCommand(process.Args)
	} else if want.Init {
		process.Args = shim.InitCommand(p.driver.cfg.Shim[1:], process.Args)
	}
	process.Args = tools.SecretsCommand(p.Docker.SecretEnv, process.Args)
	held := []string{"NET_BIND_SERVICE"}
	if p.HasRange() { // capabilities and set-id programs then give power over nothing but the ids of the range
		held, process.NoNewPrivileges = jobspec.DockerCapabilities, want.NoNewPrivileges
		linux.Seccomp = seccomp("chroot")
	}
	for _, name := range held {
		if !slices.Contains(want.CapDrop, name) && !slices.Contains(want.CapDrop, "ALL") {
			p.Docker.Capabilities = append(p.Docker.Capabilities, "CAP_"+name)
		}
	}
	process.Capabilities = p.Docker.CapabilitiesOf(p.UID)
}
