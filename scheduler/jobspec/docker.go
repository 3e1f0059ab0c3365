package jobspec

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"

	"missingos/srv/dc/lazyregexp"
)

// Docker has the key docker, and the keys that need it (docs/man/dc-containers.md).
type Docker struct {
	Enabled              bool
	Init                 bool
	Attach               bool
	Hostname, Domainname string
	Groups               []string // names in the image, or gids
	ReadOnly             bool
	CapDrop              []string // of DockerCapabilities, or ALL
	NoNewPrivileges      bool
	Sysctls              map[string]string
	ExtraHosts           []ExtraHost
	TmpfsOptions         map[string]string // by path in Spec.Tmpfs, with commas between them
	SecretEnv            map[string]string // names in Spec.Secrets, by variable
	SecretPaths          map[string]string // likewise by path
}

// An ExtraHost is a line of a task's /etc/hosts.
type ExtraHost struct{ Host, Address string }

// HostGateway is the Address of an ExtraHost that stands for the task's node.
const HostGateway = "host-gateway"

// MaxHostnameBytes is the kernel's limit of a host name, and of a domain name.
const MaxHostnameBytes = 64

// DockerCapabilities are those that Docker gives a container by default.
var DockerCapabilities = strings.Fields(`AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE
	NET_RAW SETFCAP SETGID SETPCAP SETUID SYS_CHROOT`)

// ForwardOnly tells whether an update to this spec goes as in Docker. A new task may be migrating data, so it has no
// deadline while it runs, it runs again only if restart.on says so, and the old version never starts again.
func (s *Spec) ForwardOnly() bool { return s.Docker.Enabled && !s.Update.Rollback }

func (d *Docker) keys() []key {
	return []key{
		{"docker", boolean(&d.Enabled), "run the image as Docker does: as process 1, with its own HOME and /tmp"},
		{"init", boolean(&d.Init), "with docker: process 1 is an init that passes signals on and reaps orphans"},
		{"attach", boolean(&d.Attach), "with docker: written by dcctl compose run, which then starts the command"},
		{"hostname", text(&d.Hostname, checkHostname), "with docker: the host name that a task sees"},
		{"domainname", text(&d.Domainname, checkHostname), "with docker: the domain of that name"},
		{"groups", texts(&d.Groups, checkGroup), "with docker: further groups of the task, by name or gid"},
		{"read-only", boolean(&d.ReadOnly), "with docker: the image's files cannot be changed"},
		{"cap-drop", texts(&d.CapDrop, checkCapability), "with docker: capabilities that a task lacks, or ALL"},
		{"no-new-privileges", boolean(&d.NoNewPrivileges), "with docker: set-id programs gain nothing"},
		{"sysctls", textMap(&d.Sysctls, checkSysctlValue), "with docker: NAME: VALUE, for a task's own namespaces"},
		{"extra-hosts", d.extraHosts(), "with docker: HOST=ADDRESS for /etc/hosts; host-gateway is the node"},
		{"tmpfs-options", textMap(&d.TmpfsOptions, checkTmpfsOptions), "with docker: PATH: size=10m,mode=755,exec"},
		{"secret-env", textMap(&d.SecretEnv, checkSecretVariable), "with docker: VARIABLE: NAME, of a name in secrets"},
		{"secret-paths", textMap(&d.SecretPaths, checkSecretPath), "with docker: PATH: NAME, a file with that secret"},
	}
}

func texts(p *[]string, check func(string) error) value {
	return list(listForm, p, func(v string) (string, error) { return v, check(v) }, same)
}

func textMap(p *map[string]string, check func(name, value string) error) value {
	set := func(item string) error {
		name, v, ok := strings.Cut(item, "=")
		if !ok {
			return fmt.Errorf("%.80q is not NAME=VALUE", item)
		}
		if _, twice := (*p)[name]; twice {
			return fmt.Errorf("%.80s is given twice", name)
		}
		if *p == nil {
			*p = map[string]string{}
		}
		(*p)[name] = v
		return check(name, v)
	}
	return value{mapForm, set, func() (all []string) {
		for _, name := range slices.Sorted(maps.Keys(*p)) {
			all = append(all, name+"="+(*p)[name])
		}
		return all
	}}
}

func isHostName(v string) bool {
	return hostLetters.MatchString(v) && aliasForm.MatchString(strings.ToLower(v))
}

var hostLetters = lazyregexp.New(`^[\w.-]+$`)

func checkHostname(v string) error {
	if len(v) > MaxHostnameBytes || !isHostName(v) {
		return fmt.Errorf("%.80q is not a host name of up to %d bytes", v, MaxHostnameBytes)
	}
	return nil
}

func checkGroup(v string) error {
	if !accountForm.MatchString(v) {
		return fmt.Errorf("%.80q is not the name of a group, or a gid", v)
	}
	return checkUser(v)
}

func checkCapability(v string) error {
	if known := append([]string{"ALL"}, DockerCapabilities...); !slices.Contains(known, v) {
		return fmt.Errorf("no task has %.40q; %s", v, suggest(v, known))
	}
	return nil
}

// namespacedSysctl leaves out the rest of net, such as net.netfilter, where some settings act on the whole machine.
var namespacedSysctl = lazyregexp.New(`^(kernel\.(msgmax|msgmnb|msgmni|sem|shmall|shmmax|shmmni|shm_rmid_forced)|` +
	`net\.core\.somaxconn|(fs\.mqueue|net\.ipv4|net\.ipv6|net\.unix)(\.[a-z0-9_]+)+)$`)

// hostWideSysctl matches those that load a module, or size kernel memory that no task is charged for.
var hostWideSysctl = lazyregexp.New(`(congestion_control|frag_high_thresh|max_tw_buckets|hash_entries)$`)

// CheckSysctl says why a task cannot set a sysctl.
func CheckSysctl(name string) error {
	if hostWideSysctl.MatchString(name) {
		return fmt.Errorf("%.80q affects the whole node; leave it out", name)
	}
	if !namespacedSysctl.MatchString(name) {
		return fmt.Errorf("%.80q is not a setting of a task's own namespaces; set it on the nodes", name)
	}
	return nil
}

func checkSysctlValue(name, v string) error { return cmp.Or(CheckSysctl(name), checkSysctlText(v)) }

var checkSysctlText = matching(`^[\t -~]{1,256}$`, "the value of a sysctl")

func (d *Docker) extraHosts() value {
	return list(listForm, &d.ExtraHosts, func(v string) (ExtraHost, error) {
		host, address, _ := strings.Cut(v, "=")
		ip, err := netip.ParseAddr(address)
		if len(host) > maxHostBytes || !isHostName(host) || address != HostGateway && (err != nil || ip.Zone() != "") {
			return ExtraHost{}, fmt.Errorf("%.80q is not HOST=ADDRESS or HOST=%s", v, HostGateway)
		}
		return ExtraHost{host, address}, nil
	}, func(h ExtraHost) string { return h.Host + "=" + h.Address })
}

var tmpfsOption = lazyregexp.New(`^(defaults|r[ow]|(no)?(exec|suid|dev|atime|diratime|relatime|strictatime)|` +
	`(size|nr_inodes)=\d{1,18}[kmgKMG]?|size=\d{1,3}%|mode=0?[0-7]{1,4}|[ug]id=\d{1,10})$`)

func checkTmpfsOptions(dir, options string) error {
	for option := range strings.SplitSeq(options, ",") {
		if !tmpfsOption.MatchString(option) {
			return fmt.Errorf("%.80s: %.40q is not an option such as size=10m, mode=755, uid=1, ro or exec",
				dir, option)
		}
	}
	if dir != path.Clean(dir) {
		return fmt.Errorf("write %.80q as %.80s", dir, path.Clean(dir))
	}
	return nil
}

func (p *parser) checkDocker() error {
	s, d := p.spec, &p.spec.Docker
	if !d.Enabled {
		for _, k := range d.keys()[1:] {
			if where, said := p.seen[k.name]; said {
				return refuse(where, "%s needs docker: true", k.name)
			}
		}
		if err := s.checkPlainMounts(); err != nil {
			return refuse(p.seen["volumes"], "volumes: %v", err)
		}
		return nil
	}
	if s.Image == "" || s.MapReduce.Enabled || s.FromSbatch() {
		return refuse(p.seen["docker"], "docker needs an image, and is not for mapreduce or sbatch")
	}
	for _, name := range slices.Sorted(maps.Keys(d.Sysctls)) {
		if strings.HasPrefix(name, "net.") && !s.Private {
			return refuse(p.seen["sysctls"], "sysctls: %s needs network: private", name)
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(d.TmpfsOptions)) {
		if !slices.Contains(s.Tmpfs, dir) {
			return refuse(p.seen["tmpfs-options"], "tmpfs-options: %.80s is not in tmpfs", dir)
		}
	}
	return nil
}

// checkPlainMounts refuses the volumes that only a spec with docker may have.
func (s *Spec) checkPlainMounts() error {
	if len(s.Volumes) > MaxVolumes {
		return fmt.Errorf("more than %d (MaxVolumes); an image with docker: true may have more", MaxVolumes)
	}
	for i, v := range s.Volumes {
		if v.NoCopy {
			return errors.New("no-copy needs docker: true")
		}
		if err := checkTarget(v.Target); err != nil {
			return fmt.Errorf("%.80s: %w", v.Target, err)
		}
		for _, other := range s.Volumes[:i] {
			if Overlap(v.Target, other.Target) {
				return fmt.Errorf("the targets %.80s and %.80s overlap; that needs an image with docker: true",
					other.Target, v.Target)
			}
		}
	}
	return nil
}
