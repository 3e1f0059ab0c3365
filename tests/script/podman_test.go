package script

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/internal/binaries"
	"missingos/tests/internal/images"
	"missingos/tests/need"
)

// A probed is one service, as keys of a Compose file and as options of podman. exec are options for both.
type probed struct{ name, keys, options, args, exec string }

var probedServices = []probed{
	{name: "defaults", exec: "-u app -w /tmp -e A=b"},
	{
		name: "user", keys: "user: app, group_add: [audio, '77']",
		options: "-u app --group-add audio --group-add 77", exec: "-u 0",
	},
	{name: "uid", keys: "user: '4321', working_dir: /layer", options: "-u 4321 -w /layer"},
	{
		name: "process",
		keys: `init: true, entrypoint: [probe, '$$HOME'], command: [b], environment: {HOME: /h, a.b: ''}, stop_signal: USR1,
			user: 'app:audio'`,
		options: `--init --entrypoint ["probe","$HOME"] -e HOME=/h -e a.b= --stop-signal USR1 -u app:audio`,
		args:    "b", exec: "-u root",
	},
	{
		name: "names",
		keys: `hostname: queue, domainname: example.org, extra_hosts: ['extra=192.0.2.7'],
			sysctls: {net.core.somaxconn: 777, kernel.shmmax: 123456, fs.mqueue.msg_max: 20}`,
		options: `--hostname queue --add-host extra:192.0.2.7 --sysctl net.core.somaxconn=777
			--sysctl kernel.shmmax=123456 --sysctl fs.mqueue.msg_max=20`,
	},
	{
		name: "limits",
		keys: `mem_limit: 200m, cpus: 1.5, pids_limit: 300, shm_size: 10m, cap_drop: [SYS_CHROOT],
			ulimits: {nofile: {soft: 500, hard: 600}, core: 0, nproc: 999}`,
		options: `-m 200m --cpus 1.5 --pids-limit 300 --shm-size 10m --cap-drop SYS_CHROOT
			--ulimit nofile=500:600 --ulimit core=0 --ulimit nproc=999`,
	},
	{
		name: "hardened",
		keys: `read_only: true, cap_drop: [ALL], security_opt: [no-new-privileges], user: app,
			tmpfs: [/tmp, '/scratch:size=1m,exec']`,
		options: `--read-only --read-only-tmpfs=false --cap-drop ALL --security-opt no-new-privileges -u app
			--tmpfs /tmp:notmpcopyup --tmpfs /scratch:size=1m,exec`,
	},
	{
		name:    "volumes",
		keys:    `volumes: ['vol:/volume', './conf:/volume/in:ro', './empty:/tmp', 'run:/run'], tmpfs: [/volume/fast]`,
		options: "-v vol:/volume -v ./conf:/volume/in:ro -v ./empty:/tmp -v run:/run --tmpfs /volume/fast",
	},
}

// listedDifferences are the probe's lines that may differ, by their rows in the manual.
var listedDifferences = map[string]string{
	"Variables":                  `env\.(DC_\w+|TRACEPARENT|OTEL_\w+)=.*`,
	"Further files":              `(file|mount)\./(dc|dev/dc-shim)(\.\w+)?=.*`,
	"Host name":                  `(hostname|env\.HOSTNAME)=app-\w+`,
	"Ids":                        `uid-map=0 2\d{9} .*|device-owner\./dev/\w+=65534|device-mount\./dev/\w+=true`,
	"Devices and raw sockets":    `run\.(mknod|raw-socket)=.*not permitted.*|.*/layer/device=absent`,
	"Set-id programs in volumes": `mount\./(tmp|volume/in)\.nosuid=true`,
	"Processes":                  `cgroup\.pids=4096`,
	"Memory shortage":            `oom-score=(500|1000)`,
}

// dockerDecides has what Docker gives where podman gives something else, and no option changes that. The keys match
// SERVICE NAME, and the values what we must give.
var dockerDecides = map[string]string{
	// Additions of podman. Docker sets TERM only with a terminal.
	`\S+ (env\.(TERM|container)|.*/run/(\.containerenv|podman-init).*|mount\./sys/(dev/block|fs/selinux))`: absent,
	`\S+ status\.Sig(Blk|Ign)`: ".*0000", // some above 16 are inherited from what runs the test, such as make
	`uid env\.HOME`:            "/",      // podman makes up an account
	// The default specification and the seccomp profile of moby.
	`\S+ file\./`:                              "40755 0:0",
	`\S+ mount\./dev\.noexec`:                  "false",
	`\S+ mount\./sys/fs/cgroup`:                "ro",
	`\S+ mount\./sys/devices/virtual/powercap`: "ro",
	`\S+ run\.unshare`:                         ".*not permitted.*",
	`hardened mount\./tmp\.noexec|volumes mount\./volume/fast\.noexec`: "true",
	`(defaults|names|limits|volumes|process/exec) status\.Groups`:      "0 10", // the primary group is among them
	// docker exec has the groups and variables that the container would have for that user.
	`defaults/exec status\.Groups`: "10 1000",
	`user/exec status\.Groups`:     "0 10 29 77",
	`\S+ hostname\.agrees`:         "true",
	// What podman cannot be given here.
	`\S+ mount\./etc/resolv\.conf`:    "r[ow]", // write./etc/resolv.conf tells which
	`names sysctl\.kernel/domainname`: `example\.org`,
	// Keys whose defaults are listed differences.
	`names hostname`:      "queue",
	`limits cgroup\.pids`: "300",
}

const absent = "absent"

// TestContainersBesidePodman runs the probe under both, and compares all that it prints.
func TestContainersBesidePodman(t *testing.T) {
	need.Program(t, "runc", "podman", "catatonit", "busybox")
	if ok, err := condition("images"); err != nil || !ok || os.Geteuid() != 0 {
		need.Missing(t, fmt.Sprintf("root, and support for images (%v)", err))
	}
	t.Parallel()
	c := onDisk.newCluster(t, binaries.Real, time.Minute) // the probe would notice podman's volumes in a tmpfs
	c.start(t)
	p := newProbeRun(t, c)
	p.compose("up", "-d")
	for _, s := range probedServices {
		p.podman(strings.Fields(fmt.Sprint("run -dq --name ", s.name, " ", s.options, " oci:probe ", s.args))...)
	}
	for _, s := range probedServices {
		p.awaitLog(s.name, "ready")
		if s.exec != "" {
			command := strings.Fields(fmt.Sprint("exec ", s.exec, " ", s.name, " probe once"))
			p.compare(s.name+"/exec", p.compose(command...),
				p.podman(slices.Concat([]string{"exec", "-i"}, command[1:])...))
		}
	}
	p.compose("stop")
	p.podman("stop", "--all", "--time", "60")
	for _, s := range probedServices {
		ours, theirs := p.awaitLog(s.name, "stop.child=")
		p.compare(s.name, ours, theirs)
	}
	manual, _ := os.ReadFile("../../docs/man/dc-containers.md")
	for row := range listedDifferences {
		if listed := strings.Contains(string(manual), "\n| "+row+" |"); !listed || !p.seen[row] {
			t.Errorf("the difference %q: in the manual %v, seen %v", row, listed, p.seen[row])
		}
	}
}

// A probeRun has a directory with the image, the Compose file, and all that podman keeps.
type probeRun struct {
	*testing.T
	cluster *cluster
	dir     string
	seen    map[string]bool // of listedDifferences
}

// podmanAsDocker has Docker's defaults ("Running containers", and "docker container run"). podman gets no network,
// since that would change the host's. Its default limits can be above this machine's.
const podmanAsDocker = `[containers]
default_capabilities = ["AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE",
	"NET_RAW", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"]
default_sysctls = ["net.ipv4.ip_unprivileged_port_start=0"]
default_ulimits = ["nofile=%d", "nproc=4096"]
http_proxy = false
log_driver = "k8s-file"
netns = "none"
pids_limit = 0
shm_size = "67108864"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
lock_type = "file"
runtime = "runc"
`

func newProbeRun(t *testing.T, c *cluster) *probeRun {
	p := &probeRun{t, c, filepath.Join(filepath.Dir(c.Dir), "app"), map[string]bool{}}
	images.Write(t, "probe", p.dir+"/probe", images.Options{})
	p.run("cp", "-r", "probe", c.Mount(1)+"/data/")
	p.run("mkdir", "conf", "empty")
	file := "x-all: &all {image: /dc/data/probe, stop_grace_period: 1m, ulimits: {nproc: 4096}}\n" +
		"volumes: {vol: {}, run: {}}\nservices:\n"
	for _, s := range probedServices {
		keys := strings.Join(strings.Fields(s.keys), " ")
		file += fmt.Sprintf("  %s: {<<: *all, %s}\n", s.name, keys)
	}
	var files unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &files)
	for name, text := range map[string]string{
		"compose.yaml": file, "conf/a": "", "containers.conf": fmt.Sprintf(podmanAsDocker, min(files.Max, 1<<20)),
	} {
		if err := os.WriteFile(filepath.Join(p.dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		p.podman("rm", "--all", "--force", "--time", "0")
		_ = unix.Unmount(p.dir+"/root/overlay", unix.MNT_DETACH) // it leaves that after a failure
	})
	return p
}

func (p *probeRun) run(program string, args ...string) string {
	p.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.SysProcAttr, cmd.WaitDelay = p.dir, newSession(), time.Minute
	cmd.SysProcAttr.Credential = &syscall.Credential{} // a task would get root's further groups
	cmd.Env = append(cmd.Environ(), "DC_DIR="+p.cluster.Dir, "DC_MOUNT="+p.cluster.Mount(1),
		"CONTAINERS_CONF="+p.dir+"/containers.conf")
	out, err := cmd.CombinedOutput()
	if err != nil {
		p.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

func (p *probeRun) compose(args ...string) string {
	p.Helper()
	return p.run(filepath.Join(p.cluster.Bin, "dcctl"), append([]string{"compose"}, args...)...)
}

func (p *probeRun) podman(args ...string) string {
	p.Helper()
	own := []string{"--root", p.dir + "/root", "--runroot", p.dir + "/run", "--tmpdir", p.dir + "/tmp"}
	return p.run("podman", append(own, args...)...)
}

// awaitLog returns what a service has printed under both, once each has a line that begins with want.
func (p *probeRun) awaitLog(service, want string) (ours, theirs string) {
	p.Helper()
	for end := time.Now().Add(2 * time.Minute); ; time.Sleep(300 * time.Millisecond) {
		ours, theirs = logPrefix.ReplaceAllString(p.compose("logs", service), ""), p.podman("logs", service)
		if strings.Contains(ours, "\n"+want) && strings.Contains(theirs, "\n"+want) {
			return ours, theirs
		}
		if time.Now().After(end) {
			p.Fatalf("%s does not print %q\n%s\nours:\n%s\npodman:\n%s", service, want, p.compose("ps"), ours, theirs)
		}
	}
}

var logPrefix = regexp.MustCompile(`(?m)^\S+ *\| `)

func (p *probeRun) compare(service, ours, theirs string) {
	values := map[string][2]string{}
	for side, text := range []string{ours, theirs} {
		for line := range strings.Lines(text) {
			name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
			both, known := values[name]
			if !known {
				both = [2]string{absent, absent}
			}
			both[side] = value
			values[name] = both
		}
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if got, podman := values[name][0], values[name][1]; !p.accepts(service, name, got, podman) {
			p.Errorf("%s %s: got %q, and %q under podman", service, name, got, podman)
		}
	}
}

func (p *probeRun) accepts(service, name, got, podman string) bool {
	for pattern, want := range dockerDecides {
		if matchesWhole(pattern, service+" "+name) {
			return matchesWhole(want, got)
		}
	}
	for row, pattern := range listedDifferences {
		if got != podman && matchesWhole(pattern, name+"="+got) {
			p.seen[row] = true
			return true
		}
	}
	return got == podman
}

func matchesWhole(pattern, text string) bool {
	return regexp.MustCompile("^(" + pattern + ")$").MatchString(text)
}
