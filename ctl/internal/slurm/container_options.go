package slurm

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/opencontainers/go-digest"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/imagestore"
)

// containerVariable has a container as JSON. It gives srun its defaults below salloc, and in an image.
const containerVariable = "SLURM_DC_CONTAINER"

const maxContainerMounts = 64

// A container is what the options of NVIDIA's Pyxis say.
type container struct {
	Image     string           // a path or a reference
	Mounts    []containerMount `json:",omitempty"`
	Workdir   string           `json:",omitempty"`
	Env       []string         `json:",omitempty"` // the names whose values the image does not override
	MountHome *bool            `json:",omitempty"`
	ReadOnly  *bool            `json:",omitempty"`
	Entry     *bool            `json:",omitempty"` // the image's entrypoint goes before the command

	named, remapsRoot bool
}

type containerMount struct {
	Source, Target string // the source "tmpfs" is a new one
	ReadOnly       bool   `json:",omitempty"`
}

func (c *container) options() []option {
	choose := func(p **bool, value bool) func(string) error {
		return func(string) error { *p = &value; return nil }
	}
	return []option{
		{"container-image", 0, "[REGISTRY#]IMAGE[:TAG]|PATH", "run in this image", c.setImage},
		{"container-mounts", 0, "SOURCE[:TARGET[:ro]],...", "mount these paths of the job in it", c.addMounts},
		{"container-workdir", 0, "DIR", "the working directory in it", c.setWorkdir},
		{"container-env", 0, "NAME,...", "variables that the image does not override", setList(&c.Env)},
		{"container-mount-home", 0, "", "mount $HOME in it", choose(&c.MountHome, true)},
		{"no-container-mount-home", 0, "", "", choose(&c.MountHome, false)},
		{"container-readonly", 0, "", "make the image's files read-only", choose(&c.ReadOnly, true)},
		{"container-writable", 0, "", "", choose(&c.ReadOnly, false)},
		{"container-entrypoint", 0, "", "put the image's entrypoint before the command", choose(&c.Entry, true)},
		{"no-container-entrypoint", 0, "", "", choose(&c.Entry, false)},
		{"container-entrypoint-log", 0, "", "", ignore}, // its output is the command's
		{"container-remap-root", 0, "", "", setFlag(&c.remapsRoot)},
		{"no-container-remap-root", 0, "", "", func(string) error { c.remapsRoot = false; return nil }},
		{"container-name", 0, "NAME", "", func(string) error { c.named = true; return nil }},
		{"container-save", 0, "PATH", "", unsupported("changes end with the step, so build an image that has them")},
		{"container-unshare", 0, "NAMESPACES", "", unsupported("a step shares the namespaces of its job")},
	}
}

// setImage reads the syntax of Enroot, and also that of Docker.
func (c *container) setImage(v string) error {
	scheme, rest, hasScheme := strings.Cut(v, "://")
	switch {
	case slices.Contains([]string{".sqsh", ".sqfs", ".squashfs", ".sif"}, path.Ext(v)):
		return errSquashfs
	case strings.HasPrefix(v, "/") || strings.HasPrefix(v, "./") || strings.HasPrefix(v, "../"):
		c.Image = v
		return nil
	case hasScheme && scheme != "docker":
		return fmt.Errorf("%.20s:// is not supported; give the path of what docker save writes, in /dc/data", scheme)
	case hasScheme:
		v = rest
	}
	if _, rest, ok := strings.Cut(v, "@"); ok && digest.Digest(rest).Validate() != nil {
		v = rest // after a user's name; the credentials are those of docker login
	}
	if registry, name, ok := strings.Cut(v, "#"); ok {
		registry = strings.TrimSuffix(registry, `\`)
		if registry == "registry-1.docker.io" {
			registry = "docker.io"
		}
		if v = registry + "/" + name; !strings.ContainsAny(registry, ".:") && registry != "localhost" {
			// It would be taken for a user of Docker Hub.
			return fmt.Errorf("the registry %.60q needs a domain or a port", registry)
		}
	}
	ref, err := imagestore.Parse(v)
	c.Image = ref.String()
	return err
}

var errSquashfs = errors.New("squashfs and SIF files are not supported; name the image in its registry, " +
	"or give an OCI layout, a tar of docker save or the directory that unsquashfs makes, in /dc/data")

// ignoredMountFlags are those of Enroot that hold anyway, or change nothing in a mount namespace that nobody shares.
var ignoredMountFlags = []string{
	"rw", "bind", "rbind", "nosuid", "private", "rprivate", "slave", "rslave", "shared", "rshared", "unbindable",
	"runbindable", "x-create=auto", "x-create=dir", "x-create=file",
}

func (c *container) addMounts(list string) error {
	for entry := range strings.SplitSeq(list, ",") {
		parts := strings.SplitN(entry, ":", 3)
		m := containerMount{Source: parts[0], Target: parts[min(1, len(parts)-1)]}
		for flag := range strings.FieldsFuncSeq(strings.Join(parts[min(2, len(parts)):], ""), isPlus) {
			if m.ReadOnly = m.ReadOnly || flag == "ro"; flag != "ro" && !slices.Contains(ignoredMountFlags, flag) {
				return fmt.Errorf("the flag %.40q is not supported; use ro or rw", flag)
			}
		}
		switch {
		case m.Source != "tmpfs" && strings.IndexAny(m.Source, "./") != 0:
			return fmt.Errorf("%.80q: the source must be tmpfs, or a path that begins with / or a dot", entry)
		case strings.IndexAny(m.Target, "./") != 0 || strings.HasPrefix(path.Clean(m.Target)+"/", "../"):
			return fmt.Errorf("%.80q: the target must be an absolute path", entry)
		}
		m.Target = path.Join("/", m.Target)
		own := func(dir string) bool { return jobspec.Within(m.Target, dir) }
		if fixed := slices.ContainsFunc([]string{"/dev", "/proc", "/sys", "/run/dc"}, own); fixed &&
			path.Clean(m.Source) == m.Target && !m.ReadOnly {
			continue // the image has it already, if the job does
		} else if fixed || m.Target == "/" || m.Target == "/run" {
			return fmt.Errorf("%.80q: no mount can be in or above the job's /dev, /proc, /sys and /run/dc", entry)
		}
		if !slices.Contains(c.Mounts, m) {
			c.Mounts = append(c.Mounts, m)
		}
	}
	if len(c.Mounts) > maxContainerMounts {
		return fmt.Errorf("there are more than %d mounts", maxContainerMounts)
	}
	return nil
}

func isPlus(r rune) bool { return r == '+' }

func (c *container) setWorkdir(v string) error {
	if c.Workdir = v; !path.IsAbs(v) {
		return fmt.Errorf("%.80q is not an absolute path", v)
	}
	return nil
}

// fillFrom takes the settings of another that c does not have.
func (c *container) fillFrom(d *container) {
	c.Image, c.Workdir = cmp.Or(c.Image, d.Image), cmp.Or(c.Workdir, d.Workdir)
	c.MountHome, c.ReadOnly = cmp.Or(c.MountHome, d.MountHome), cmp.Or(c.ReadOnly, d.ReadOnly)
	c.Entry, c.named, c.remapsRoot = cmp.Or(c.Entry, d.Entry), c.named || d.named, c.remapsRoot || d.remapsRoot
	if c.Mounts == nil {
		c.Mounts = d.Mounts
	}
	if c.Env == nil {
		c.Env = d.Env
	}
}

// readPyxisVariables reads those such as PYXIS_CONTAINER_IMAGE.
func (e *Env) readPyxisVariables() (*container, error) {
	c := &container{}
	for _, o := range c.options() {
		name := "PYXIS_" + strings.ToUpper(strings.ReplaceAll(o.long, "-", "_"))
		value := e.getenv(name)
		if on, _ := strconv.ParseBool(value); value == "" || o.value == "" && !on && !isYes(value) {
			continue
		}
		if err := o.set(value); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	return c, nil
}

func isYes(v string) bool { return strings.EqualFold(v, "y") || strings.EqualFold(v, "yes") }

// completeContainer adds the defaults of the environment, and makes paths absolute. The Image stays empty if the
// command is to run in none.
func (e *Env) completeContainer(r *request) error {
	c := &r.container
	defaults, err := e.readPyxisVariables()
	if err != nil {
		return err
	}
	c.fillFrom(defaults)
	if text := e.getenv(containerVariable); text != "" && e.command == "srun" {
		inherited := &container{}
		if err := json.Unmarshal([]byte(text), inherited); err != nil {
			return fmt.Errorf("%s: %v", containerVariable, err)
		}
		c.fillFrom(inherited)
	}
	switch {
	case c.Image == "" && c.named:
		return errors.New("--container-name needs --container-image: no container is kept after its step")
	case c.Image == "":
		if c.String() != (&container{}).String() {
			e.warnf("the options --container-* are ignored without --container-image")
		}
		return nil
	case c.named:
		e.warnf("--container-name is ignored: each step begins with the files of its image")
	}
	if c.remapsRoot {
		e.warnf("--container-remap-root is ignored: you keep your uid, and own the files that root has in the image")
	}
	return e.locateContainer(r)
}

func (e *Env) locateContainer(r *request) error {
	c := &r.container
	where, err := e.locate(&request{})
	if err != nil {
		return err
	}
	dir := from(where.submitDir, r.chdir)
	if home := e.getenv("HOME"); c.MountHome != nil && *c.MountHome {
		if home = path.Clean(home); !path.IsAbs(home) || home == "/" {
			return errors.New("--container-mount-home: HOME names no directory")
		}
		c.Mounts, c.MountHome = slices.Insert(c.Mounts, 0, containerMount{Source: home, Target: home}), nil
	}
	texts := append([]string{c.Image, c.Workdir, dir}, c.Env...)
	for i, m := range c.Mounts {
		if texts = append(texts, m.Source, m.Target); m.Source != "tmpfs" {
			c.Mounts[i].Source = from(dir, m.Source)
		}
	}
	if at := slices.IndexFunc(texts, func(v string) bool { return !utf8.ValidString(v) }); at >= 0 {
		return fmt.Errorf("%.80q is not valid UTF-8", texts[at])
	}
	if strings.IndexAny(c.Image, "./") != 0 {
		return nil
	}
	if isSquashfs(from(dir, c.Image)) {
		return fmt.Errorf("--container-image: %w", errSquashfs)
	}
	if c.Image = where.inTree(from(dir, c.Image)); !strings.HasPrefix(c.Image, jobspec.DataPath) {
		return fmt.Errorf("--container-image: %s is not in %s/data, which all nodes share", c.Image, where.realMount)
	}
	return nil
}

// String is the value of containerVariable.
func (c *container) String() string {
	text, _ := json.Marshal(c)
	return string(text)
}

// environment is what gives srun the container as its default.
func (c *container) environment() []string {
	if c.Image == "" {
		return nil
	}
	return []string{containerVariable + "=" + c.String()}
}
