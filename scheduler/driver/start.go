package driver

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	oci "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/image"
	"missingos/scheduler/driver/internal/devices"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// A Task is what is to be run. It is kept in its directory, for the next daemon.
type Task struct {
	Attempt *work.Attempt
	Job     string
	Fence   uint64
	Owner   *work.Owner
	Text    []byte
	Spec    *jobspec.Spec     `json:"-"` // parsed from Text
	Env     map[string]string // beside the spec's
	Ports   []uint32
	GPUs    []uint32
	Sbatch  bool // see work.Version
	ByRoot  bool
	Via     *dc.Delegation // of the task's requests to /dc
	// Devices are the names of its devices in CDI specs, with those of its GPUs. See [Driver.ChooseDevices].
	Devices []string `json:",omitempty"`
	// GPUParts tell which GPUs it holds, also after their spec has changed. They are empty on a node without one.
	GPUParts []string `json:",omitempty"`
	catalog  *devices.Catalog
	// submitter is the owner of the job, if Owner has become the user of its spec.
	submitter *work.Owner
	// IDs is that of work.Job.
	IDs uint32 `json:",omitempty"`
	// LowPorts lets the task publish privileged ports.
	LowPorts bool `json:",omitempty"`
	// Home gives the task its owner's home directory as HOME, if it can use that.
	Home bool `json:",omitempty"`
	// NodeHost is the address or host name at which other nodes reach this one.
	NodeHost string `json:"-"`
	// Peers, if set, are those with which the task starts in place of its spec's.
	Peers *work.Peers `json:"-"`
	// Contained gives the task a user namespace, and enforces its disk.
	Contained bool
	// Secrets are the files of /run/secrets. They are never written to disk.
	Secrets map[string][]byte `json:"-"`
	// Pinned is the spec's image with its digest, if that is a reference.
	Pinned string `json:",omitempty"`
	// PinnedPrograms are the same for each of the spec's programs.
	PinnedPrograms []string `json:",omitempty"`
	// ImageNote is set by the driver. It says which settings of the image do not hold, also after the task has ended.
	ImageNote string
	// Format013 tells whether the gate of 0.13 was open when the task started.
	Format013 bool `json:",omitempty"`
	// RootID is set by the driver. It is the host's id of the task's uid and gid 0, or 0 without a user namespace.
	RootID uint32 `json:",omitempty"`
	// StartUID and StartGID are set by the driver if RootID begins a range. They are the host's ids of the first
	// process.
	StartUID, StartGID uint32 `json:",omitempty"`
	// ImageHealth is set by the driver. It is the Healthcheck of the image; see [jobspec.Spec.HealthWith].
	ImageHealth *jobspec.Check `json:",omitempty"`
	// ImagePorts are set by the driver. They are the TCP ports that the image exposes, if they stand for the spec's.
	ImagePorts []uint32 `json:",omitempty"`
	// Volumes are set by the driver.
	Volumes []Volume `json:",omitempty"`
	// Adopted is set by the driver. It says that an earlier daemon has started the task.
	Adopted bool `json:"-"`
	// Lease is set by the driver for an adopted task that outlives its lease. It is the last deadline.
	Lease time.Duration `json:"-"`
	// TreePath is set by the driver for Config.Tree. It leads from the host to the sandbox's mount of /dc.
	TreePath string `json:"-"`
}

// A record is the file shim.BriefFile: the shim reads its part of it.
type record struct {
	shim.Brief
	Task        *Task
	Group       group
	Note        string
	Account     map[string]string // the variables that describe the owner
	SpentMicros int64             // of the group's processor time, by earlier tasks
	DiskCount   int               `json:",omitempty"` // of the different disks among its volumes
	Viewer      *viewer           `json:",omitempty"` // of Brief.Accounts
	Home        string            `json:",omitempty"` // its owner's, if it has that as HOME
}

const basicPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// Start prepares a task, which begins with the first deadline that it is ordered. It blocks while an image is unpacked, until ctx ends. An attempt is started once:
// later calls fail.
func (d *Driver) Start(ctx context.Context, t *Task) (*Process, error) {
	t, err := t.asUser()
	if err != nil {
		return nil, err
	}
	if uid := uint32(os.Geteuid()); uid != 0 && uid != t.Owner.Uid {
		return nil, fmt.Errorf("this node's daemon runs as uid %d and cannot run tasks of uid %d", uid, t.Owner.Uid)
	}
	if !d.sandbox && len(t.Spec.Mounts) > 0 || d.runtime == nil && t.Spec.Image != "" {
		return nil, errors.New("this node cannot give it a sandbox, or run its image")
	}
	if err := cmp.Or(d.checkSandbox(t), d.checkPrograms(t)); err != nil {
		return nil, err
	}
	p := d.newProcess(t.Attempt.Name())
	if err := os.Mkdir(p.dir, 0o700); err != nil {
		return nil, err
	}
	if p.succeed(t) {
		return p, nil
	}
	err = p.prepare(ctx, t)
	if err == nil {
		err = p.spawn()
	}
	if err != nil {
		p.Group.destroy()
		d.disks.Leave(ctx, p.name)
		d.images.Cache().Drop(&p.images)
		return nil, err
	}
	return p, nil
}

func (p *Process) prepare(ctx context.Context, t *Task) (err error) {
	d, s := p.driver, t.Spec
	several := s.Count > 1 || s.MapReduce.Enabled
	p.record = record{Task: t, Group: d.group.child(p.name), Brief: shim.Brief{
		UID: t.Owner.Uid, GID: t.Owner.Gid, Groups: t.Owner.Groups, Time: s.Time, Grace: s.Grace, SegmentBytes: dc.MaxTaskOutput / shim.KeptSegments,
		Expendable: s.Preemptible || s.ExceedsMemory(), Sandbox: d.sandbox && !s.Host,
		Hide:           d.cfg.Dir,
		Reusable:       several && !s.Kind.Endless() && s.Image == "" && !s.Private && len(s.Secrets)+len(s.Volumes) == 0,
		PrivateNetwork: s.Private, HasSecrets: len(s.Secrets) > 0, StopSignal: s.StopSignal,
		ShmBytes: s.ShmMiB * dc.MiB,
	}}
	p.Reusable = p.Reusable && len(s.Programs)+len(s.Scratch) == 0
	if s.KeepDisconnected {
		p.KeepFor = dc.JobKeepAlone
	}
	if err := cmp.Or(p.providePuller(), p.provideBuilder(), p.provideSlurm(), p.provideLogin(), p.provideDevices(),
		p.contain(ctx)); err != nil {
		return err
	}
	p.allowNesting(ctx)
	if p.Sandbox && s.Image == "" {
		p.FollowMounts = d.followed()
	}
	if p.Sandbox {
		p.Resolver, p.CgroupView = d.resolver(t), p.Group.view(d.ownV1)
		p.Hosts = d.hosts(t)
		if s.FromSbatch() && p.Resolver != nil {
			host, _ := os.Hostname() // without one there is no default domain
			p.Resolver = searchNodes(p.Resolver, host)
			if !s.Private {
				p.Hosts = slurmHosts(ctx, t)
			}
		}
	}
	p.findAccount(ctx)
	p.Tree, p.Cgroup, p.OldCgroups = p.Sandbox && d.cfg.Tree != nil, p.Group.V2, p.Group.old()
	if s.Image != "" {
		err = p.bundle(ctx)
	} else {
		p.addDeviceGroups()
		p.describe(nil)
		err = p.openVolumes(ctx)
	}
	if err == nil {
		err = p.describePrograms(ctx)
	}
	if err == nil {
		err = p.provideAccounts()
	}
	if err == nil {
		p.record.Note, err = p.Group.create(s)
	}
	if err != nil {
		return err
	}
	p.keepLowPorts()
	return writeJSON(p.path(shim.BriefFile), &p.record)
}

// JoinNotes makes one line of two remarks, either of which may be empty.
func JoinNotes(a, b string) string {
	if a == "" || b == "" {
		return a + b
	}
	return a + "; " + b
}

// describe sets environment and command. Variables of an image lie between the basic ones and the spec's.
func (p *Process) describe(img *image.Image) {
	t, config := p.record.Task, cmp.Or(img, &image.Image{}).Config
	dir := p.path(shim.WorkDir)
	env := map[string]string{"PATH": basicPath, "HOME": "/", "SHELL": "/bin/sh", "LANG": "C.UTF-8", "TMPDIR": "/tmp", "DC_ROOT": p.driver.cfg.MountPoint}
	maps.Copy(env, p.Account)
	if p.Sandbox {
		dir, env["HOME"], env["DC_ROOT"] = shim.WorkPath, cmp.Or(p.Home, shim.WorkPath), shim.TreePath
	} else if int(p.UID) != os.Geteuid() {
		dir = "." // the way there is not the owner's
	}
	if p.RuntimeDir != "" {
		env["XDG_RUNTIME_DIR"] = p.RuntimeDir
	}
	if p.Docker != nil {
		env = p.dockerEnv()
	}
	for _, e := range p.driver.extensions {
		if e.Env != nil {
			maps.Copy(env, e.Env(t))
		}
	}
	for _, e := range config.Env {
		name, value, _ := strings.Cut(e, "=")
		env[name] = value
	}
	root := env["DC_ROOT"]
	if t.Spec.Slurm {
		maps.Copy(env, t.Spec.SlurmEnv(p.instance()))
		env["SLURM_SUBMIT_DIR"] = cmp.Or(inTree(root, t.Spec.Workdir), dir)
	}
	if t.Spec.MapReduce.Enabled {
		env["LC_ALL"] = "C" // the order in which the lines are sorted
	}
	env[traceVariable] = newTraceparent(t.Owner.Uid)
	maps.Copy(env, t.Spec.Env)
	maps.Copy(env, t.Env)
	p.addDeviceEnv(env)
	if t.Spec.FromSbatch() {
		p.addSlurmEnv(env, dir, root)
	}
	if p.Sandbox && isLogin(t.Spec) {
		addLoginEnv(env)
	}
	for _, name := range slices.Sorted(maps.Keys(env)) {
		p.Env = append(p.Env, name+"="+env[name])
	}
	p.describeCommand(config, dir, root)
	p.limitCommand()
}

// describeCommand takes the task's directory and the tree as the task sees them.
func (p *Process) describeCommand(config oci.ImageConfig, dir, root string) {
	t := p.record.Task
	if t.Spec.MapReduce.Enabled {
		p.describeMapReduce(dir, root)
		return
	}
	var verbatim []string // the start of the command, if the spec has not written it
	switch s := t.Spec; {
	case s.Script != "":
		p.Script, verbatim = []byte(s.Script), []string{dir + "/" + shim.ScriptFile}
	case len(s.Command) > 0:
	case s.Args != nil:
		verbatim = config.Entrypoint
	default:
		verbatim = slices.Concat(config.Entrypoint, config.Cmd)
	}
	expanded := p.expand("", slices.Concat(verbatim, t.Spec.Command, t.Spec.Args))
	p.Command = slices.Concat(verbatim, expanded[len(verbatim):])
	if t.Spec.FromSbatch() {
		p.describeSlurm(root)
		return
	}
	p.redirect(root)
}

var variable = regexp.MustCompile(`\$(\w+|\{\w+\})`)

// expand replaces $NAME in a command, where a program has such a variable and no shell is going to.
func (p *Process) expand(program string, command []string) (words []string) {
	if p.Task().Spec.Verbatim || len(command) > 2 && command[1] == "-c" && strings.HasSuffix(command[0], "sh") {
		return command
	}
	for _, word := range command {
		words = append(words, variable.ReplaceAllStringFunc(word, func(name string) string {
			for _, e := range p.briefOf(program).Env {
				if value, ok := strings.CutPrefix(e, strings.Trim(name, "${}")+"="); ok {
					return value
				}
			}
			return name
		}))
	}
	return words
}

// spawn starts the shim. Without a deadline that ends by itself when its connection does.
func (p *Process) spawn() (err error) {
	fds, err := p.descriptors()
	defer func() {
		for _, fd := range fds {
			if fd >= 0 {
				_ = unix.Close(fd)
			}
		}
	}()
	if err != nil {
		return err
	}
	if p.conn, err = p.dial(); err != nil {
		return err
	}
	var pidfd int
	attr := &syscall.ProcAttr{Dir: p.dir, Env: []string{"GOMAXPROCS=2"}, Sys: &syscall.SysProcAttr{Setsid: true, PidFD: &pidfd}}
	for _, fd := range append([]int{fds[0], fds[0]}, fds...) {
		attr.Files = append(attr.Files, uintptr(fd))
	}
	if p.Sandbox {
		attr.Sys.Cloneflags = namespaces
	}
	if p.PrivateNetwork {
		attr.Sys.Cloneflags |= unix.CLONE_NEWNET
	}
	if shims := p.driver.shims; shims != nil {
		attr.Sys.UseCgroupFD, attr.Sys.CgroupFD = true, int(shims.Fd())
	}
	command := p.driver.cfg.Shim
	if p.shim.PID, err = syscall.ForkExec(command[0], append([]string{"dc-shim"}, command[1:]...), attr); err != nil {
		p.conn.Close()
		return fmt.Errorf("%s: %v", command[0], err)
	}
	p.hold(pidfd)
	p.shim.Boot, p.shim.Start = p.driver.boot, startTime(p.shim.PID)
	if err = writeJSON(p.path(identityFile), p.shim); err == nil && p.Tree {
		err = p.serveTree(fds[2], nil)
	}
	if err == nil {
		err = p.announceSpawned()
	}
	if p.follow(); err != nil {
		p.killShim()
	}
	return err
}

// descriptors opens what a shim begins with: /dev/null, its listener, the connection and mount of its tree, its disk,
// its secrets, a link for each volume that is a disk, and the host's mount namespace. What it does not need is -1.
func (p *Process) descriptors() (fds []int, err error) {
	open := func(needed bool, step func() (int, error)) {
		fd := -1
		if needed && err == nil {
			if fd, err = step(); err != nil {
				return
			}
		}
		fds = append(fds, fd)
	}
	open(true, func() (int, error) { return unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0) })
	open(true, func() (int, error) {
		return p.socket(func(fd int, at unix.Sockaddr) error { return cmp.Or(unix.Bind(fd, at), unix.Listen(fd, 64)) })
	})
	open(p.Tree, func() (int, error) { return unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0) })
	open(p.Tree, func() (int, error) { return mountFuse(fds[2], "dc", unix.S_IFDIR) })
	open(p.DiskBytes > 0, func() (int, error) { return mountDisk(p.driver.diskImage(p.name), true) })
	open(p.HasSecrets, p.secretsFile)
	for _, l := range p.links {
		open(true, func() (int, error) { return l.disk.Link(l.view) })
	}
	if len(p.FollowMounts) > 0 {
		open(true, func() (int, error) { return unix.Open("/proc/self/ns/mnt", unix.O_RDONLY|unix.O_CLOEXEC, 0) })
	}
	return fds, err
}

// mountFuse makes a mount that is attached nowhere. It is made here so that its requests name processes as this daemon
// sees them.
func mountFuse(device int, name string, rootType uint64) (int, error) {
	config, err := unix.Fsopen("fuse", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer unix.Close(config)
	for key, value := range map[string]string{
		"source": name, "subtype": name, "fd": strconv.Itoa(device), "rootmode": strconv.FormatUint(rootType, 8),
		"user_id": "0", "group_id": "0",
	} {
		err = cmp.Or(err, unix.FsconfigSetString(config, key, value))
	}
	err = cmp.Or(err, unix.FsconfigSetFlag(config, "allow_other"), unix.FsconfigSetFlag(config, "default_permissions"), unix.FsconfigCreate(config))
	if err != nil {
		return 0, fmt.Errorf("mount fuse.%s: %v", name, err)
	}
	return unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV)
}

// socket makes one and uses it with the shim's address, by way of a descriptor: the path may be too long for one.
func (p *Process) socket(use func(fd int, at unix.Sockaddr) error) (int, error) {
	dir, err := unix.Open(p.dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(dir)
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	if err = use(fd, &unix.SockaddrUnix{Name: fmt.Sprintf("/proc/self/fd/%d/%s", dir, socketFile)}); err != nil {
		_ = unix.Close(fd)
	}
	return fd, err
}

func (p *Process) dial() (*shim.Conn, error) {
	fd, err := p.socket(unix.Connect)
	if err != nil {
		return nil, err
	}
	return shim.NewConn(fd), nil
}

func (p *Process) path(name string) string { return filepath.Join(p.dir, name) }

// writeJSON does not sync: after a power cut no task is left.
func writeJSON(path string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return os.WriteFile(path, text, 0o600)
}

func readJSON(path string, v any) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, v)
}
