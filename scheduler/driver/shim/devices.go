package shim

import (
	"os"
	"path"
	"slices"
	"strconv"

	specs "github.com/opencontainers/runtime-spec/specs-go"
)

// Devices are what the CDI specs of a node give a task, resolved when it starts (docs/design/devices.md). A sandbox has
// each file at its own path, and the source of mount i at DeviceMountPath(i).
type Devices struct {
	Files  []DeviceFile  `json:",omitempty"`
	Mounts []specs.Mount `json:",omitempty"` // bind mounts of the host; one without a destination is a hook's program
	Env    []string      `json:",omitempty"` // Brief.Env has them already; they override those of an image
	Groups []uint32      `json:",omitempty"` // Brief.Groups has them already
	// Hooks has only the kinds that run in a container's namespaces. They are safe only in a user namespace.
	Hooks      specs.Hooks `json:",omitzero"`
	LockMemory bool        `json:",omitempty"` // the task may lock any amount of its memory
}

// A DeviceFile is made in the sandbox's /dev.
type DeviceFile struct {
	Path   string
	Mode   uint32 // the type and the permissions, as for mknod(2)
	Number uint64
}

// DevicesArgument is ProbeArgument for a shim that knows Brief.Devices.
const DevicesArgument = "can-give-devices"

const deviceMountsPath = "/run/dc/devices"

// HidesHostPath tells whether a sandbox has a directory of its own in place of the one with that path.
func HidesHostPath(p string) bool {
	return slices.ContainsFunc(own, func(name string) bool { return within(p, "/"+name) })
}

// IsOwnDevicePath tells whether a file or mount of a device would get in the way of the sandbox's own.
func IsOwnDevicePath(p string) bool {
	taken := []string{TreePath, "/proc", "/run/dc", SecretsPath, "/dev/pts", "/dev/shm", "/dev/mqueue", SyslogPath}
	return p == "/" || p == "/tmp" || slices.ContainsFunc(taken, func(dir string) bool { return overlap(p, dir) })
}

// DeviceMountPath is where a sandbox has the source of a mount of its devices.
func DeviceMountPath(i int) string { return deviceMountsPath + "/" + strconv.Itoa(i) }

// ContainerMounts give the files and mounts to a container that is started in the sandbox. They follow its mount of
// /dev. d may be nil.
func (d *Devices) ContainerMounts() (mounts []specs.Mount) {
	if d == nil {
		return nil
	}
	for _, f := range d.Files {
		mounts = append(mounts, specs.Mount{Destination: f.Path, Type: "bind", Source: f.Path, Options: []string{"bind"}})
	}
	for i, m := range d.Mounts {
		if m.Source, m.Options = DeviceMountPath(i), slices.Clone(m.Options); m.Destination != "" {
			mounts = append(mounts, m)
		}
	}
	return mounts
}

// sockets lists the mounts that are Unix sockets, such as nvidia-persistenced's. Directories are left out, since a step
// could have one of the host mounted below them. d may be nil.
func (d *Devices) sockets(taskRoot string) (paths []string) {
	for _, m := range d.ContainerMounts() {
		if info, err := os.Lstat(path.Join(taskRoot, m.Source)); err == nil && info.Mode()&os.ModeSocket != 0 {
			paths = append(paths, m.Source)
		}
	}
	return paths
}
