package devices

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strings"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
	"tags.cncf.io/container-device-interface/pkg/cdi"
	cdispec "tags.cncf.io/container-device-interface/specs-go"

	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

// hookPath is the PATH of a hook whose spec gives it none.
const hookPath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// Resolve returns what a sandbox needs for the names of a [Choice]. It looks at the host's files.
func (c *Catalog) Resolve(names []string) (*shim.Devices, error) {
	var all []*device
	for _, name := range names {
		all = append(all, c.find(name))
	}
	return resolve(all)
}

// resolve has the library edit an empty container, as it does for podman, and takes the result apart.
func resolve(all []*device) (*shim.Devices, error) {
	for _, d := range all {
		if err := checkGPUFiles(d); err != nil {
			return nil, err
		}
	}
	edits := editsOf(all)
	if len(edits.NetDevices) > 0 || edits.IntelRdt != nil {
		return nil, errors.New("netDevices and intelRdt are not supported")
	}
	config := &specs.Spec{Process: &specs.Process{}, Linux: &specs.Linux{}, Hooks: &specs.Hooks{}}
	if err := edits.Apply(config); err != nil {
		return nil, err
	}
	out := &shim.Devices{Env: config.Process.Env, Groups: config.Process.User.AdditionalGids}
	for _, d := range config.Linux.Devices {
		file, err := deviceFile(d, edits.DeviceNodes)
		if err != nil {
			return nil, err
		}
		out.Files, out.LockMemory = append(out.Files, file), out.LockMemory || isRDMA(file.Path)
	}
	for _, m := range config.Mounts {
		mount, err := bindMount(m)
		if err != nil {
			return nil, err
		}
		out.Mounts, out.LockMemory = append(out.Mounts, mount), out.LockMemory || isRDMA(mount.Destination)
	}
	// A runtime would run the first two kinds as the host's root, beside a user's image.
	//lint:ignore SA1019 specs still have such hooks
	for _, h := range slices.Concat(config.Hooks.Prestart, config.Hooks.CreateRuntime, config.Hooks.CreateContainer) {
		if err := addHook(out, h); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// editsOf has the edits of each spec once, before those of its first device.
func editsOf(all []*device) *cdi.ContainerEdits {
	edits := &cdi.ContainerEdits{ContainerEdits: &cdispec.ContainerEdits{}}
	seen := map[*cdi.Spec]bool{}
	for _, d := range all {
		if spec := d.GetSpec(); !seen[spec] {
			seen[spec] = true
			edits.Append(&cdi.ContainerEdits{ContainerEdits: &spec.ContainerEdits})
		}
		edits.Append(&cdi.ContainerEdits{ContainerEdits: &d.ContainerEdits})
	}
	return edits
}

func isRDMA(path string) bool { return jobspec.Within(path, "/dev/infiniband") }

// deviceFile is open to all users, since only the task has it. Its mode takes the place of the rule in a cgroup.
func deviceFile(d specs.LinuxDevice, nodes []*cdispec.DeviceNode) (shim.DeviceFile, error) {
	file := shim.DeviceFile{Path: path.Clean(d.Path), Number: unix.Mkdev(uint32(d.Major), uint32(d.Minor))}
	if !strings.HasPrefix(file.Path, "/dev/") || shim.IsOwnDevicePath(file.Path) {
		return file, fmt.Errorf("a sandbox cannot have a device file at %s", d.Path)
	}
	var node *cdispec.DeviceNode // the last one of a path counts
	for _, n := range nodes {
		if n.Path == d.Path {
			node = n
		}
	}
	access := cmp.Or(node.Permissions, "rw")
	file.Mode = map[string]uint32{"c": unix.S_IFCHR, "u": unix.S_IFCHR, "b": unix.S_IFBLK, "p": unix.S_IFIFO}[d.Type]
	if kind, number, err := hostDevice(node); err == nil {
		file.Mode, file.Number = kind, number
	}
	if strings.Contains(access, "r") {
		file.Mode |= 0o444
	}
	if strings.Contains(access, "w") {
		file.Mode |= 0o222
	}
	return file, nil
}

// bindMount lists each flag that the mount will have, since a runtime cannot clear one in a user namespace.
func bindMount(m specs.Mount) (specs.Mount, error) {
	out := specs.Mount{Destination: path.Clean(m.Destination), Type: "bind", Source: m.Source}
	var fs unix.Statfs_t
	switch {
	case m.Type != "" && m.Type != "bind" && m.Type != "none":
		return out, fmt.Errorf("the mount at %s has the type %s, and only bind mounts are supported", m.Destination, m.Type)
	case !path.IsAbs(m.Source) || !path.IsAbs(m.Destination):
		return out, fmt.Errorf("the mount of %s at %s needs absolute paths", m.Source, m.Destination)
	case shim.IsOwnDevicePath(out.Destination):
		return out, fmt.Errorf("a sandbox cannot have a mount at %s", m.Destination)
	}
	if err := unix.Statfs(m.Source, &fs); err != nil {
		return out, fmt.Errorf("%s: %v", m.Source, err)
	}
	if out.Options = []string{"bind", "nosuid"}; slices.Contains(m.Options, "rbind") {
		out.Options[0] = "rbind"
	}
	for _, flag := range []struct {
		name string
		bit  int64
	}{{"ro", unix.ST_RDONLY}, {"nodev", unix.ST_NODEV}, {"noexec", unix.ST_NOEXEC}} {
		if slices.Contains(m.Options, flag.name) || int64(fs.Flags)&flag.bit != 0 {
			out.Options = append(out.Options, flag.name)
		}
	}
	return out, nil
}

// addHook gives a hook variables of its own. Without any, runc would give it those that the user has chosen.
func addHook(to *shim.Devices, h specs.Hook) error {
	program, err := filepath.EvalSymlinks(h.Path)
	if err != nil || !path.IsAbs(h.Path) {
		return fmt.Errorf("the hook %s is not the absolute path of a program", h.Path)
	}
	if len(h.Args) == 0 {
		h.Args = []string{h.Path}
	}
	if !slices.ContainsFunc(h.Env, func(e string) bool { return strings.HasPrefix(e, "PATH=") }) {
		h.Env = append(slices.Clone(h.Env), hookPath)
	}
	if h.Timeout == nil || *h.Timeout <= 0 {
		h.Timeout = new(int(dc.DeviceHookTimeout.Seconds()))
	}
	if shim.HidesHostPath(program) || shim.HidesHostPath(h.Path) {
		h.Path = shim.DeviceMountPath(len(to.Mounts))
		to.Mounts = append(to.Mounts, specs.Mount{Source: program, Options: []string{"bind", "nosuid", "ro", "nodev"}})
	}
	to.Hooks.CreateContainer = append(to.Hooks.CreateContainer, h)
	return nil
}

// skippedHooks lists the kinds that are never run. They would be the host's root beside a running task, or programs of
// the user's image with privileges.
func skippedHooks(d *device) (kinds []string) {
	for _, h := range editsOf([]*device{d}).Hooks {
		if h.HookName == cdi.StartContainerHook || h.HookName == cdi.PoststartHook || h.HookName == cdi.PoststopHook {
			kinds = append(kinds, h.HookName)
		}
	}
	return kinds
}
