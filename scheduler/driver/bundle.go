package driver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/image"
	"missingos/scheduler/driver/internal/unpacked"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/pathname"
)

// imageName returns the clean path of an image in data. The task's rights were worked out for that path, so it refuses
// one that cleaning would turn into another file's.
func imageName(data fs.FS, image string) (string, error) {
	names := pathname.Names(strings.TrimPrefix(image, jobspec.DataPath))
	for i, name := range names {
		if name != ".." {
			continue
		}
		before := path.Join(names[:i]...)
		if info, err := fs.Lstat(data, before); err == nil && info.Mode()&fs.ModeSymlink != 0 {
			return "", fmt.Errorf("\"..\" follows the symbolic link %s; give what realpath prints", before)
		}
	}
	return strings.TrimPrefix(path.Clean(image), jobspec.DataPath), nil
}

// bundle unpacks the task's image and writes what the runtime is to make of it.
func (p *Process) bundle(ctx context.Context) error {
	d, t := p.driver, p.Task()
	if err := p.takeRange(); err != nil {
		return err
	}
	img, data, err := p.openImage(ctx, &p.images, p.RootID)
	if err != nil {
		return err
	}
	p.Runtime = d.runtime
	if err := os.Mkdir(p.path(shim.BundleDir), 0o755); err != nil {
		return err
	}
	if err := p.openVolumes(ctx); err != nil {
		return err
	}
	config, err := p.runtimeConfig(img, data)
	if err != nil {
		return err
	}
	if t.Format013 {
		p.Task().ImageHealth, p.Task().ImagePorts = img.Health, exposedPorts(t.Spec, img)
		p.noteImageVolumes(img, config.Mounts)
	}
	return p.writeBundle(config)
}

// openImage unpacks the image with root's files given to rootID, and takes the user and the command from it. It also
// returns /dc/data.
func (p *Process) openImage(ctx context.Context, holder *unpacked.Holder, rootID uint32) (*image.Image, fs.FS, error) {
	d, t := p.driver, p.Task()
	if d.cfg.Data == nil {
		return nil, nil, errors.New("this node cannot run images")
	}
	data := d.cfg.Data(ctx, t.Owner)
	var img *image.Image
	name, err := t.imagePath(data)
	if err == nil {
		img, err = d.images.GetHeld(ctx, holder, data, name, t.Owner.Uid, rootID)
	}
	if err == nil {
		err = p.becomeUser(img)
	}
	if err == nil && t.Spec.Docker.Enabled {
		err = p.prepareDocker(ctx, img)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("image %s: %w", t.Spec.Image, err)
	}
	p.addDeviceGroups()
	p.addNote(img.Note)
	if number, ok := jobspec.ParseSignal(img.Config.StopSignal); ok {
		p.StopSignal = cmp.Or(p.StopSignal, number)
	} else if img.Config.StopSignal != "" && p.StopSignal == 0 {
		p.addNote(fmt.Sprintf("the image's StopSignal %.40q is no signal, so it gets TERM", img.Config.StopSignal))
	}
	p.describe(img)
	if len(p.Command) == 0 {
		return nil, nil, fmt.Errorf("image %s names no command, and the spec does not either", t.Spec.Image)
	}
	p.Image, err = filepath.Rel(p.dir, img.Root)
	return img, data, err
}

// bundleDir is relative to the task's directory.
func (p *Process) bundleDir() string {
	if p.program != "" {
		return shim.ProgramBundle(p.program)
	}
	return shim.BundleDir
}

// runtimeConfig describes the container with all its mounts.
func (p *Process) runtimeConfig(img *image.Image, data fs.FS) (config *specs.Spec, err error) {
	cwd := cmp.Or(p.Task().Spec.ImageWorkdir(), img.Config.WorkingDir)
	if p.Docker != nil {
		config = p.container(path.Join("/", cwd))
		p.likeDocker(config)
		config.Mounts, err = p.dockerMounts(config.Mounts, img.Root, data)
		return config, err
	}
	config = p.container(path.Join("/", cmp.Or(cwd, shim.WorkPath)))
	volumes, err := p.volumeMounts(img.Root)
	config.Mounts = append(withTmpfs(config.Mounts, p.tmpfsMounts(img.Root)), volumes...)
	return config, err
}

func (p *Process) addNote(note string) { p.Task().ImageNote = JoinNotes(p.Task().ImageNote, note) }

// container confines as the built-in sandbox does. Its pid, ipc and uts namespaces are the shim's.
func (p *Process) container(cwd string) *specs.Spec {
	spec := &specs.Spec{
		Version: "1.0.2", Root: &specs.Root{Path: "rootfs"}, Mounts: p.mounts(),
		Process: &specs.Process{
			User: specs.User{UID: p.UID, GID: p.GID, AdditionalGids: p.Groups}, Args: p.Command, Env: p.Env, Cwd: cwd,
			Capabilities: p.capabilities(), NoNewPrivileges: true, ApparmorProfile: p.driver.imageProfile(),
			Rlimits: p.runtimeLimits(),
		},
		Linux: &specs.Linux{
			Namespaces: []specs.LinuxNamespace{{Type: specs.MountNamespace}}, Seccomp: seccomp(),
			ReadonlyPaths: []string{"/proc/sys", "/proc/sysrq-trigger", "/proc/irq", "/proc/bus", "/proc/fs", "/proc/acpi", "/proc/scsi", "/proc/1"},
		},
	}
	if p.RootID != 0 {
		p.addUserNamespace(spec)
	}
	return spec
}

// capabilities are root's. With a range of ids they hold only for the users of the image and their files.
func (p *Process) capabilities() *specs.LinuxCapabilities {
	if p.UID != 0 {
		return &specs.LinuxCapabilities{}
	}
	all := []string{"CAP_NET_BIND_SERVICE"}
	if p.HasRange() {
		all = append(all, "CAP_CHOWN", "CAP_DAC_OVERRIDE", "CAP_FOWNER", "CAP_FSETID", "CAP_KILL", "CAP_SETGID",
			"CAP_SETPCAP", "CAP_SETUID")
	}
	return &specs.LinuxCapabilities{Bounding: all, Effective: all, Permitted: all}
}

// addUserNamespace has the runtime make the task's user namespace. Only the owner of the pid and network namespaces may
// mount proc and sysfs, so the container gets the sandbox's.
func (p *Process) addUserNamespace(spec *specs.Spec) {
	linux := spec.Linux
	linux.Namespaces = append(linux.Namespaces, specs.LinuxNamespace{Type: specs.UserNamespace})
	uids, gids := p.Mappings()
	linux.UIDMappings, linux.GIDMappings = runtimeMappings(uids), runtimeMappings(gids)
	for i, m := range spec.Mounts {
		if m.Type == "proc" || m.Type == "sysfs" {
			spec.Mounts[i].Type, spec.Mounts[i].Source, spec.Mounts[i].Options = "bind", m.Destination, []string{"rbind"}
		}
	}
}

func runtimeMappings(ids []syscall.SysProcIDMap) (all []specs.LinuxIDMapping) {
	for _, m := range ids {
		all = append(all,
			specs.LinuxIDMapping{ContainerID: uint32(m.ContainerID), HostID: uint32(m.HostID), Size: uint32(m.Size)})
	}
	return all
}

func (p *Process) mounts() []specs.Mount {
	mounts := []specs.Mount{
		{Destination: "/proc", Type: "proc", Source: "proc"},
		{Destination: "/sys", Type: "sysfs", Source: "sysfs", Options: []string{"ro", "nosuid", "nodev", "noexec"}},
		{Destination: "/dev", Type: "tmpfs", Source: "tmpfs", Options: []string{"nosuid", "mode=755", "size=1m"}},
	}
	// With a user namespace /sys is the sandbox's. runc then brings the cgroups along, but crun (only on v2) does not.
	if p.CgroupView != nil && (p.RootID == 0 || len(p.Group.V1) == 0) {
		mounts = append(mounts, p.bind("rbind", shim.CgroupPath))
	}
	shared := []string{"/dev/pts", "/dev/shm", shim.SyslogPath, "/tmp", shim.WorkPath, shim.TreePath}
	if p.HasSecrets {
		shared = append(shared, shim.SecretsPath)
	}
	if p.OwnProgram {
		shared = append(shared, shim.ProgramPath)
	}
	fromHost := []string{shim.ResolverPath, "/etc/hosts"}
	if p.GPUs {
		fromHost = append(fromHost, shim.GPUDevices()...)
	}
	// The sandbox has these even if the host has none.
	own := map[string]bool{shim.ResolverPath: p.PrivateNetwork && p.Resolver != nil, "/etc/hosts": p.Hosts != nil}
	for _, path := range fromHost {
		if info, err := os.Stat(path); err == nil && !info.IsDir() || own[path] {
			shared = append(shared, path)
		}
	}
	for _, path := range shared {
		mounts = append(mounts, p.bind("bind", path))
	}
	return append(mounts, p.Devices.ContainerMounts()...)
}

// bind gives the container a path as the sandbox has it. crun clears the flags of a mount that the options do not
// repeat, unless a user namespace has locked them.
func (p *Process) bind(kind, path string) specs.Mount {
	m := specs.Mount{Destination: path, Type: "bind", Source: path, Options: []string{kind}}
	if p.RootID != 0 {
		return m
	}
	switch path {
	case shim.CgroupPath, shim.SyslogPath, shim.SecretsPath, shim.ProgramPath, shim.ResolverPath, "/etc/hosts":
		m.Options = append(m.Options, "ro", "nosuid", "nodev")
	case shim.TreePath, "/dev/shm":
		m.Options = append(m.Options, "nosuid", "nodev")
	}
	return m
}

func seccomp(allowed ...string) *specs.LinuxSeccomp {
	var denied []string
	for _, call := range shim.Denied {
		if !slices.Contains(allowed, call.Name) {
			denied = append(denied, call.Name)
		}
	}
	return &specs.LinuxSeccomp{DefaultAction: specs.ActAllow, Syscalls: []specs.LinuxSyscall{
		{Names: denied, Action: specs.ActErrno},
		{Names: []string{"clone3"}, Action: specs.ActErrno, ErrnoRet: new(uint(unix.ENOSYS))}, // its flags cannot be seen; programs fall back to clone
		{Names: []string{"clone"}, Action: specs.ActErrno, Args: []specs.LinuxSeccompArg{{Value: unix.CLONE_NEWUSER, ValueTwo: unix.CLONE_NEWUSER, Op: specs.OpMaskedEqual}}},
	}}
}
