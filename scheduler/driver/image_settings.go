package driver

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	securejoin "github.com/cyphar/filepath-securejoin"
	specs "github.com/opencontainers/runtime-spec/specs-go"

	"missingos/scheduler/driver/image"
	"missingos/scheduler/jobspec"
)

// resolveInImage follows the symbolic links of a path in an image. A path whose links make a loop stays as it is.
func resolveInImage(root, name string) (resolved string, ok bool) {
	joined, err := securejoin.SecureJoin(root, name)
	if err != nil {
		return path.Join("/", name), false
	}
	return path.Join("/", strings.TrimPrefix(joined, root)), true
}

func (p *Process) tmpfsMounts(imageRoot string) (mounts []specs.Mount) {
	options := []string{"nosuid", "nodev", "mode=1777", fmt.Sprint("uid=", p.UID), fmt.Sprint("gid=", p.GID)}
	for _, dir := range p.Task().Spec.Tmpfs {
		if dir, _ = resolveInImage(imageRoot, dir); dir != "/dev/shm" {
			mounts = append(mounts, specs.Mount{Destination: dir, Type: "tmpfs", Source: "tmpfs", Options: options})
		}
	}
	return mounts
}

// withTmpfs orders the mounts so that none hides one below it. A tmpfs at /tmp replaces the sandbox's.
func withTmpfs(mounts, tmpfs []specs.Mount) []specs.Mount {
	all := append(mounts, tmpfs...)
	slices.SortStableFunc(all, func(a, b specs.Mount) int {
		return cmp.Compare(strings.Count(a.Destination, "/"), strings.Count(b.Destination, "/"))
	})
	return all
}

// noteImageVolumes warns of the Volumes of an image that no mount covers, and has the missing ones created.
func (p *Process) noteImageVolumes(img *image.Image, mounts []specs.Mount) {
	bare := bareVolumes(img, mounts)
	p.ImageDirs = missingDirs(img, bare)
	if bare != nil {
		p.addNote(fmt.Sprintf("what it writes to the image's volume %.200s is lost when the task ends: "+
			"add it to volumes", strings.Join(bare, ", ")))
	}
}

// bareVolumes lists the Volumes of an image that no mount covers.
func bareVolumes(img *image.Image, mounts []specs.Mount) (bare []string) {
	declared := slices.Sorted(maps.Keys(img.Config.Volumes))
	for _, name := range declared[:min(len(declared), jobspec.MaxItems)] {
		dir, ok := resolveInImage(img.Root, name)
		covers := func(m specs.Mount) bool { return jobspec.Within(dir, m.Destination) }
		if ok && !slices.ContainsFunc(mounts, covers) {
			bare = append(bare, dir)
		}
	}
	return bare
}

func missingDirs(img *image.Image, dirs []string) []string {
	return slices.DeleteFunc(slices.Clone(dirs), func(dir string) bool {
		_, err := os.Lstat(img.Root + dir)
		return !os.IsNotExist(err)
	})
}

// exposedPorts lists the TCP ports of an image for a service on the host's network whose spec has none.
func exposedPorts(s *jobspec.Spec, img *image.Image) (ports []uint32) {
	if !s.UsesImagePorts() {
		return nil
	}
	for name := range img.Config.ExposedPorts {
		if n, err := strconv.ParseUint(strings.TrimSuffix(name, "/tcp"), 10, 16); err == nil && n != 0 {
			ports = append(ports, uint32(n))
		}
	}
	slices.Sort(ports)
	ports = slices.Compact(ports)
	return ports[:min(len(ports), jobspec.MaxPorts)]
}
