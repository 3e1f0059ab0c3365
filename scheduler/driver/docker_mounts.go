package driver

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/scheduler/driver/tools"
	"missingos/scheduler/jobspec"
)

// dockerMounts returns all mounts of a task with docker. plain are those that it would have without the key and
// without volumes, and data is /dc/data.
func (p *Process) dockerMounts(plain []specs.Mount, imageRoot string, data fs.FS) ([]specs.Mount, error) {
	s := p.Task().Spec
	secretPaths := slices.Sorted(maps.Keys(s.Docker.SecretPaths))
	names := slices.Concat(s.Tmpfs, secretPaths)
	for _, v := range p.Volumes {
		names = append(names, v.Target)
	}
	targets, err := resolveNested(imageRoot, names)
	if err != nil {
		return nil, err
	}
	var asked []specs.Mount
	for _, dir := range s.Tmpfs {
		asked = append(asked, p.dockerTmpfs(imageRoot, targets[dir], s.Docker.TmpfsOptions[dir]))
	}
	for _, name := range secretPaths {
		m := p.bind("bind", shim.SecretsPath)
		m.Source, m.Destination = p.secretFile(s.Docker.SecretPaths[name]), targets[name]
		asked = append(asked, m)
	}
	for i := range p.Volumes {
		v, want := &p.Volumes[i], jobspec.Volume{NoCopy: true} // scratch, and the volumes of a program
		at := slices.IndexFunc(s.Volumes, func(want jobspec.Volume) bool { return want.Target == v.Target })
		if at >= 0 {
			want = s.Volumes[at]
		}
		if slices.ContainsFunc(asked, func(m specs.Mount) bool { return m.Destination == targets[v.Target] }) {
			return nil, fmt.Errorf("volume %s: symbolic links put two mounts at %s", v.Target, targets[v.Target])
		}
		inImage, ok := resolveInImage(imageRoot, v.Target)
		info, err := os.Lstat(imageRoot + inImage)
		if ok && err == nil && info.IsDir() && p.HasRange() && v.Dir && !v.ReadOnly && !want.NoCopy {
			v.Seed, v.Private = inImage, isPrivate(data, want.SourceFor(p.Task().Env))
		}
		asked = append(asked, p.volumeMount(i, targets[v.Target]))
	}
	return withTmpfs(p.providedMounts(plain), asked), nil
}

func (p *Process) secretFile(name string) string {
	return shim.SecretsPath + "/" + p.Task().Spec.SecretFile(name)
}

// resolveNested follows the image's symbolic links in the targets of mounts. The part of a target that lies in another
// mount is left to the runtime, since the image's links are hidden there.
func resolveNested(imageRoot string, names []string) (map[string]string, error) {
	targets := map[string]string{}
	for _, name := range slices.Sorted(slices.Values(names)) {
		outer := path.Dir(name)
		for outer != "/" && targets[outer] == "" {
			outer = path.Dir(outer)
		}
		target, ok := name, true
		if outer != "/" {
			target = targets[outer] + name[len(outer):]
		} else if !shim.IsProvided(name) { // as /dev/shm is
			target, ok = resolveInImage(imageRoot, name)
		}
		switch {
		case !ok:
			return nil, fmt.Errorf("mount %s: %v", name, unix.ELOOP)
		case target == "/" || target != name && shim.IsProvided(target):
			return nil, fmt.Errorf("mount %s: symbolic links lead to %s, which the sandbox provides", name, target)
		}
		targets[name] = target
	}
	return targets, nil
}

// isPrivate tells whether a source lies in a directory that only its owner can enter.
func isPrivate(data fs.FS, source string) (private bool) {
	name := strings.TrimPrefix(source, jobspec.DataPath)
	for at := name; at != "." && !private; at = path.Dir(at) {
		info, err := fs.Lstat(data, at)
		if err != nil || !info.IsDir() { // a link may lead anywhere
			return false
		}
		private = at != name && info.Mode()&0o011 == 0
	}
	return private
}

// providedMounts leaves /tmp, /run and /dev/log to the image.
func (p *Process) providedMounts(plain []specs.Mount) []specs.Mount {
	own := func(kind, dir, options string) specs.Mount {
		return specs.Mount{Destination: dir, Type: kind, Source: kind, Options: strings.Split(options, ",")}
	}
	terminals := "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620"
	if p.HasRange() {
		terminals += ",gid=5"
	}
	mounts := []specs.Mount{
		own("proc", "/proc", "nosuid,nodev,noexec"), own("tmpfs", "/dev", "nosuid,strictatime,mode=755,size=65536k"),
		own("devpts", "/dev/pts", terminals), p.bind("bind", "/dev/mqueue"),
	}
	for _, name := range shim.NameFiles {
		m := p.bind("bind", shim.NameFilePath(name))
		m.Destination = name
		mounts = append(mounts, m)
	}
	for _, m := range plain {
		switch dir := m.Destination; {
		case dir == "/tmp", dir == shim.SyslogPath, dir == shim.WorkPath && p.Script == nil:
		case dir == shim.ProgramPath:
			m.Destination = tools.Program
			mounts = append(mounts, m)
		case !slices.ContainsFunc(mounts, func(other specs.Mount) bool { return other.Destination == dir }):
			mounts = append(mounts, m)
		}
	}
	return mounts
}

// dockerTmpfs has the mode of the image's directory, unless the options have one. Later options override earlier ones.
func (p *Process) dockerTmpfs(imageRoot, dir, options string) specs.Mount {
	m := specs.Mount{Destination: dir, Type: "tmpfs", Source: "tmpfs", Options: []string{"nosuid", "nodev", "noexec"}}
	mode := uint64(0o1777)
	var st unix.Stat_t
	resolved, ok := resolveInImage(imageRoot, dir)
	inImage := ok && resolved == dir && !shim.IsProvided(dir) && unix.Lstat(imageRoot+dir, &st) == nil &&
		st.Mode&unix.S_IFMT == unix.S_IFDIR
	if inImage {
		mode = uint64(st.Mode & 0o7777)
	}
	for option := range strings.SplitSeq(options, ",") {
		if digits, ok := strings.CutPrefix(option, "mode="); ok {
			mode, _ = strconv.ParseUint(digits, 8, 32) // jobspec has checked them
		} else if option != "" && option != "defaults" {
			m.Options = append(m.Options, option)
		}
	}
	if inImage {
		p.Docker.MountPoints = append(p.Docker.MountPoints, shim.MountPoint{Dir: dir, Mode: uint32(mode)})
	}
	m.Options = append(m.Options, fmt.Sprintf("mode=%o", mode))
	return m
}
