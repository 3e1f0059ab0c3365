package compose

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"missingos/scheduler/jobspec"
)

// A Volume is a named volume.
type Volume struct {
	Name     string
	Source   string // as specs name it
	External bool   // it must exist, and is never removed
	shared   bool   // x-dc says that it is not exclusive
	diskMiB  int64  // x-dc says that it is a disk of this size
}

// An upload is a file or a directory that is copied to the project's directory before a service starts.
type upload struct {
	place
	target   string
	source   string // on this machine; empty for content
	content  string
	writable bool
	isFile   bool
	required bool // create_host_path is false
}

// A secret is a value that is written to /dc/auth/secrets before a service starts.
type secret struct{ name, file, content string }

// systemDirs are what a container mounts to look at its machine or to control it. A copy would be of no use.
var systemDirs = strings.Fields("/boot /dev /etc /lib /proc /run /sys /usr /var/lib/docker /var/log /var/run")

func (t *translation) setMounts(r report, s *Service, c *types.ServiceConfig) {
	s.spec.Volumes = map[string]volume{}
	for _, item := range c.Tmpfs {
		target, options, _ := strings.Cut(item, ":")
		s.addTmpfs(target, options)
	}
	for _, v := range c.Volumes {
		switch mounted := (volume{ReadOnly: v.ReadOnly, NoCopy: orZero(v.Volume).NoCopy}); {
		case v.Type == types.VolumeTypeTmpfs:
			s.addTmpfs(v.Target, tmpfsOptions(v))
		case v.Type == types.VolumeTypeBind:
			t.bind(r, s, v)
		case v.Type != types.VolumeTypeVolume:
			r.refuse("volumes", "%s: the type %s is not supported; use volume, bind or tmpfs", v.Target, v.Type)
		case v.Source == "":
			s.addAnonymous(r, v.Target, mounted)
			if orZero(v.Volume).Subpath != "" {
				r.warn("volumes.volume.subpath", "has no effect: the volume at %s has no name", v.Target)
			}
		case !filepath.IsLocal(cmp.Or(orZero(v.Volume).Subpath, ".")):
			r.refuse("volumes", "%s: the subpath leads out of the volume", v.Target)
		default:
			dir := volumeDir(t.cluster.UID, t.project.Volumes[v.Source].Name)
			mounted.Source = path.Join(dir, orZero(v.Volume).Subpath)
			s.spec.Volumes[v.Target] = mounted
		}
	}
	for _, use := range c.Configs {
		t.addConfig(r, s, use)
	}
	for _, use := range c.Secrets {
		t.addSecret(r, s, use)
	}
}

// bind mounts a path of this machine: itself if it is in /dc/data, and otherwise a copy.
func (t *translation) bind(r report, s *Service, v types.ServiceVolumeConfig) {
	source, target, readOnly := filepath.Clean(v.Source), v.Target, v.ReadOnly
	required := v.Bind != nil && !bool(v.Bind.CreateHostPath)
	if inData, ok := t.cluster.InData(source); ok {
		s.spec.Volumes[target] = volume{Source: inData, ReadOnly: readOnly, NoCopy: !readOnly}
		if t.inHomeProject(inData) {
			s.inHome = append(s.inHome, inData)
		}
		if required {
			r.warn("volumes.bind.create_host_path", "has no effect: a missing path in /dc/data is created")
		}
		return
	}
	info, err := os.Stat(source)
	u := upload{source: source, writable: !readOnly, isFile: err == nil && !info.IsDir(), required: required}
	inSystem := slices.ContainsFunc(systemDirs, func(dir string) bool { return jobspec.Overlap(source, dir) })
	switch beside, _ := filepath.Rel(t.project.WorkingDir, source); {
	case err == nil && !info.IsDir() && !info.Mode().IsRegular():
		r.refuse("volumes", "%s: %s", source, noDevices)
	case filepath.IsLocal(beside):
		u.Path = path.Join("files", beside)
	case source == "/" || inSystem && !(readOnly && err == nil && info.Mode().IsRegular()):
		r.refuse("volumes", "%s belongs to one machine, and a task may run on any; "+
			"use a named volume, or a path beside the Compose file", source)
	case !inSystem && strings.Count(beside, "..") == 1: // the parent and its files move with the project
		u.Path = path.Join("parent", strings.TrimPrefix(beside, ".."))
	default:
		u.Path = path.Join("host", source)
	}
	if u.Path != "" {
		u.Name, u.Origin = u.Path, realPath(source)
		s.addUpload(target, u)
	}
}

func (s *Service) addUpload(target string, u upload) {
	u.target = target
	s.uploads = append(s.uploads, u)
	s.spec.Volumes[target] = volume{Source: path.Join(s.dir, u.Path), ReadOnly: !u.writable, NoCopy: u.writable}
}

func (t *translation) addConfig(r report, s *Service, use types.ServiceConfigObjConfig) {
	c, target := t.project.Configs[use.Source], path.Join("/", cmp.Or(use.Target, use.Source))
	checkKeys(t.report("configs", use.Source), fileKeys, c)
	switch _, err := os.Stat(c.File); {
	case bool(c.External):
		r.refuse("configs", "%s is external; give it a file or content", use.Source)
	case c.File == "":
		at := place{Path: path.Join("configs", url.QueryEscape(use.Source))}
		s.addUpload(target, upload{place: at, content: c.Content})
	case err != nil:
		r.refuse("configs", "%s: %v", use.Source, err)
	default:
		t.bind(r, s, types.ServiceVolumeConfig{Source: c.File, Target: target, ReadOnly: true})
	}
}

func (t *translation) addSecret(r report, s *Service, use types.ServiceSecretConfig) {
	c, file := t.project.Secrets[use.Source], strings.TrimPrefix(cmp.Or(use.Target, use.Source), "/run/secrets/")
	checkKeys(t.report("secrets", use.Source), fileKeys, c)
	if strings.Contains(file, "/") {
		r.refuse("secrets", "%s: secrets are files of /run/secrets; give the target only a name", use.Target)
		return
	}
	s.spec.Secrets = append(s.spec.Secrets, file+"="+c.Name)
	if !c.External {
		s.secrets = append(s.secrets, secret{name: c.Name, file: c.File, content: c.Content})
	}
}

func (t *translation) addVolumes() {
	for _, name := range t.project.VolumeNames() {
		c, r := t.project.Volumes[name], t.report("volumes", name)
		checkKeys(r, volumeKeys, c)
		if c.Driver != "" && c.Driver != "local" {
			r.refuse("driver", "%s: volumes are in /dc/data; leave it out", c.Driver)
		}
		if !filepath.IsLocal(c.Name) || c.Name == "." || strings.ContainsAny(c.Name, "/$") {
			r.refuse("name", "%q is not the name of a volume", c.Name)
		}
		v := Volume{Name: name, Source: volumeDir(t.cluster.UID, c.Name), External: bool(c.External)}
		v.setExtension(r, c.Extensions)
		if t.Volumes = append(t.Volumes, v); v.diskMiB > 0 {
			t.useDisk(r, v, v.diskMiB)
		}
	}
}

func (v *Volume) setExtension(r report, extensions types.Extensions) {
	var keys struct {
		Exclusive *bool
		Disk      *string
		Unknown   types.Extensions `mapstructure:",remain"`
	}
	said, err := extensions.Get(extensionKey, &keys)
	if err != nil || len(keys.Unknown) > 0 || said && keys.Exclusive == nil && keys.Disk == nil {
		r.refuse(extensionKey, "want {exclusive: false} or {disk: SIZE}, with a size such as 10G")
		return
	}
	if v.shared = keys.Exclusive != nil && !*keys.Exclusive; keys.Disk == nil {
		return
	}
	if v.diskMiB, err = ParseDiskSize(*keys.Disk); err != nil {
		r.refuse(extensionKey+".disk", "%v", err)
	}
}

// chooseExclusive makes a directory exclusive if one task in the whole project writes to it.
func (a *App) chooseExclusive() {
	var written []string
	for _, v := range a.Volumes {
		if v.shared {
			written = append(written, v.Source)
		}
	}
	for _, s := range a.Services {
		for _, v := range s.spec.Volumes {
			if !v.ReadOnly && !s.idle && !s.sharesInTask(v) {
				written = append(written, v.Source)
			}
		}
	}
	for _, s := range a.Services {
		for _, target := range slices.Sorted(maps.Keys(s.spec.Volumes)) {
			v := s.spec.Volumes[target]
			apart := func(source string) bool { return !jobspec.Overlap(source, v.Source) }
			writers := len(slices.DeleteFunc(slices.Clone(written), apart))
			switch {
			case v.ReadOnly || strings.HasSuffix(v.Source, perTask):
			case writers > 1 || s.spec.Count != 1 || s.isFile(v), s.idle, slices.Contains(s.shares, v.Source):
				v.Exclusive = false
			case s.surges():
				report{"services." + s.Name, nil, &a.Warnings}.warn("volumes", "%s is not exclusive: with "+
					"start-first, two tasks use it during an update", target)
			default:
				v.Exclusive = true
			}
			s.spec.Volumes[target] = v
		}
	}
}

// sharesInTask tells whether the service is a sidecar whose task has a volume for an earlier program already.
func (s *Service) sharesInTask(v volume) bool {
	if s.Host == nil {
		return false
	}
	earlier := append([]*Service{s.Host}, s.Host.Sidecars[:slices.Index(s.Host.Sidecars, s)]...)
	return slices.ContainsFunc(earlier, func(other *Service) bool { return other.spec.targetOf(v) != "" })
}

// isFile tells whether a volume is the copy of a single file.
func (s *Service) isFile(v volume) bool {
	return slices.ContainsFunc(s.uploads, func(u upload) bool {
		return u.isFile && path.Join(s.dir, u.Path) == v.Source
	})
}

// The places in /dc/data, as specs name them.
const anonymousDir = "anonymous" // in a project's directory

func userDir(uid int) string { return fmt.Sprintf("%scompose-%d", jobspec.DataPath, uid) }

func projectDir(uid int, project string) string { return path.Join(userDir(uid), "projects", project) }
func volumeDir(uid int, name string) string     { return path.Join(userDir(uid), "volumes", name) }
