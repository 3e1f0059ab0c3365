package shim

import (
	"errors"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Docker is the part of a Brief for a task with `docker: true`. The runtime works in the task's user namespace, which
// does not own the others, so the shim makes the settings of those.
type Docker struct {
	Hostname, Domainname string
	ExtraHosts           string // lines for /etc/hosts
	Sysctls              map[string]string
	ReadOnly             bool // of the NameFiles
	MountPoints          []MountPoint

	// For a Session with a User.
	Groups       []uint32 // that every user has
	Capabilities []string
	FixedHome    bool // the image or the spec sets HOME

	SecretEnv []string `json:",omitempty"` // NAME=PATH, for tools.SecretsCommand
}

// A MountPoint is a directory of the image, without symbolic links, that gets a tmpfs. Before version 1.1.8, runc gives
// that the directory's mode whatever its options say.
type MountPoint struct {
	Dir  string
	Mode uint32
}

const hostnamePath = etcPath + "/hostname"

// NameFiles are the files of which such a task has copies that it may change.
var NameFiles = []string{hostnamePath, hostsPath, ResolverPath}

// NameFilePath is where the sandbox has such a copy. The container does not see that /tmp, but its `disk` covers it.
func NameFilePath(name string) string { return "/tmp/." + path.Base(name) }

// prepareDocker runs in the finished sandbox, before the runtime.
func (s *shim) prepareDocker() error {
	d, b := s.Docker, &builder{}
	b.do("set", "the host name", func() error { return unix.Sethostname([]byte(d.Hostname)) })
	if d.Domainname != "" {
		b.do("set", "the domain name", func() error { return unix.Setdomainname([]byte(d.Domainname)) })
	}
	for _, name := range slices.Sorted(maps.Keys(d.Sysctls)) {
		b.do("set the sysctl", name, func() error {
			return errors.Unwrap(os.WriteFile("/proc/sys/"+strings.ReplaceAll(name, ".", "/"), []byte(d.Sysctls[name]), 0))
		})
	}
	hosts, _ := os.ReadFile(hostsPath) // a host may lack both
	resolver, _ := os.ReadFile(ResolverPath)
	for name, text := range map[string]string{
		hostnamePath: d.Hostname + "\n", hostsPath: d.ExtraHosts + string(hosts), ResolverPath: string(resolver),
	} {
		own := NameFilePath(name)
		b.do("write", name, func() error { return os.WriteFile(own, []byte(text), 0o644) })
		b.do("chown", name, func() error { return os.Chown(own, int(s.RootID), int(s.RootID)) })
		if d.ReadOnly {
			b.bind(own, own)
			b.restrict(own, unix.MOUNT_ATTR_RDONLY)
		}
	}
	b.restrict("/dev/shm", unix.MOUNT_ATTR_NOEXEC)
	_ = os.Chown("/dev/mqueue", int(s.RootID), int(s.RootID)) // not every kernel has it
	return b.err
}

func (b *builder) restrict(mount string, attribute uint64) {
	b.do("restrict", mount, func() error {
		return unix.MountSetattr(unix.AT_FDCWD, mount, 0, &unix.MountAttr{Attr_set: attribute})
	})
}
