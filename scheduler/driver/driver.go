package driver

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/image"
	"missingos/scheduler/driver/internal/devices"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dc/work"
)

// Config says where tasks run. Dir and Shim are required.
type Config struct {
	// Dir is the node's own directory, which sandboxes do not show. Tasks and images are kept below it.
	Dir string
	// Shim is the command that runs shim.Main.
	Shim []string
	// MountPoint is where a task without a sandbox finds the tree.
	MountPoint string
	// Spans records when tasks run. Optional.
	Spans *span.Recorder
	// Tree serves a task's /dc on a FUSE device, which stays the caller's, going on from what an earlier daemon's has left. It calls tie when the task
	// begins and ceases to hold locks. Without Tree, sandboxes have no /dc.
	Tree func(t *Task, device int, left []byte, tie func(bool) error) (Tree, error)
	// Lost says why an attempt must count as lost however it has exited, or "". Such a task is killed. Optional.
	// A reason that begins with a signal, as in "SIGBUS: ", would recur, so the task fails as if of that instead.
	Lost func(*work.Attempt) string
	// Host gives the tracker of a task without a sandbox. A Tree may be one itself. Optional.
	Host func(*Task) Tracker
	// Data is /dc/data as an owner sees it, for images.
	Data func(ctx context.Context, owner *work.Owner) fs.FS
	// Volumes finds the volumes of a task that are in /dc/data, and blocks until it may use them. Optional.
	Volumes func(context.Context, *Task) ([]*work.Volume, error)
	// LocalVolumes pins the local volumes of a task to this node, and with made records that they exist. Optional.
	LocalVolumes func(ctx context.Context, t *Task, made bool) ([]*work.LocalVolume, error)
	// Users gives sandboxes the names of the cluster's users and groups. Optional.
	Users Users
	// HasHome tells whether a task can have the home directory of a user as its own. It may block briefly. Optional.
	HasHome func(ctx context.Context, t *Task, user string) bool
	// Disks is optional.
	Disks DiskConfig
	// Cgroup is what Delegate returned: the v2 cgroup below which tasks run. By default they run below the root.
	Cgroup string
	// CDIDirs have the specs of devices. A later directory overrides an earlier one.
	CDIDirs []string
	// DefaultDevices are given to each task that has a GPU or is of sbatch, unless it has a private network.
	DefaultDevices []string
	// NestedContainers lets tasks without an image make user namespaces.
	NestedContainers bool
	// FollowMounts are the directories below which sandboxes get the host's later mounts, as absolute paths.
	FollowMounts []string
	// ReserveBytes of Dir's filesystem are left free by images. The default is dc.ImageReserve.
	ReserveBytes int64
	// ReleaseSpace has the node's caches, [Driver.ImageCache] among them, give way until enough is true. Optional.
	ReleaseSpace func(enough func() bool)
	// NoSandbox runs tasks as an ordinary user's daemon does.
	NoSandbox bool
	Log       *slog.Logger
}

// A Tree is a task's /dc while it is served.
type Tree interface {
	Idle() bool // no file is open
	Close() (left []byte)
}

// Driver starts tasks and keeps what they leave. It is safe for concurrent use.
type Driver struct {
	cfg     Config
	boot    string
	group   group
	former  group    // where a daemon without Config.Cgroup kept this node's tasks; empty if this daemon does too
	shims   *os.File // their cgroup; nil if there is none
	sandbox bool
	runtime []string // nil: no images
	images  *image.Store
	devices *devices.Inventory
	closing <-chan struct{}
	life    context.Context // it ends with closing
	end     context.CancelFunc
	follows sync.WaitGroup

	appArmorProfile     string      // of images; "" for none
	needsNestingProfile atomic.Bool // see tryNesting
	metSurvivors        bool        // tasks of an earlier daemon were running at the start

	ownV1       map[string]string // the daemon's cgroups, by controller
	extensions  []Extension
	unsandboxed atomic.Int64               // of the live tasks
	unadopted   atomic.Pointer[[]*Process] // until Recover: the tasks that HostLease must know
	debuggers   atomic.Int32
	shimChecked atomic.Bool
	lastDisk    diskCache

	shimMountsVolumes atomic.Bool
	shimGivesDevices  atomic.Bool
	shimMakesTrials   atomic.Bool
	shimRunsPrograms  atomic.Bool
	mapsRanges        atomic.Bool // the kernel and the shim can
	ranges            idRanges
	disks             volumeDisks
	trials            trials
	accounts          accountFiles

	mu     sync.Mutex
	live   map[string]*Process
	vacant []*vacancy
}

const (
	tasksDir  = "tasks"
	imagesDir = "images"

	namespaces = unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWIPC | unix.CLONE_NEWUTS
)

// New finds out what this machine can do. It touches no task: see Recover.
func New(cfg Config) (_ *Driver, err error) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Dir, err = filepath.Abs(cfg.Dir); err == nil {
		cfg.Dir, err = filepath.EvalSymlinks(cfg.Dir)
	}
	if err == nil {
		err = os.MkdirAll(filepath.Join(cfg.Dir, tasksDir), 0o700)
	}
	if err != nil {
		return nil, dc.Wrap(err, "tasks", cfg.Dir)
	}
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return nil, dc.Wrap(err, "tasks", "")
	}
	sum := sha256.Sum256([]byte(filepath.Join(cfg.Dir, tasksDir)))
	name := hex.EncodeToString(sum[:6])
	d := &Driver{
		cfg: cfg, boot: strings.TrimSpace(string(boot)), group: nodeGroup(name, cfg.Cgroup),
		images: image.NewStore(filepath.Join(cfg.Dir, imagesDir)), live: map[string]*Process{},
	}
	d.life, d.end = context.WithCancel(context.Background())
	d.closing, d.trials.results = d.life.Done(), map[ability]trialResult{}
	d.accounts.renewed, d.accounts.written = make(chan struct{}, 1), map[string]writtenAccounts{}
	d.devices = devices.NewInventory(cfg.CDIDirs, cfg.Log)
	d.accounts.asked = map[uint32]uint64{}
	d.ownV1, d.ranges = detect().v1, idRanges{dir: cfg.Dir, etc: "/etc"}
	if cfg.Cgroup != "" {
		d.former.V2 = filepath.Join(detect().v2, cgroupRoot, name)
	}
	if d.group.V2 != "" {
		if d.shims, err = os.Open(filepath.Join(d.group.V2, "..", shimsGroup)); err != nil {
			return nil, dc.Wrap(err, "tasks", "")
		}
	}
	if d.sandbox = !cfg.NoSandbox && canIsolate(); d.sandbox && cfg.Data != nil {
		d.runtime = d.findRuntime()
	}
	if d.runtime != nil {
		d.setUpAppArmor()
	}
	cfg.Log.Info("tasks can run", "sandbox", d.sandbox, "images", d.runtime != nil, "cgroups", len(d.group.dirs()) > 0,
		"limits", len(d.MissingControllers()) == 0)
	d.meetSurvivors()
	d.disks.Set = d.newDiskSet()
	d.follows.Go(d.watchMemory)
	d.follows.Go(d.followAccounts)
	return d, nil
}

// canIsolate tries what a sandbox needs, with arguments that fail in another way where it is there and allowed.
func canIsolate() bool {
	if os.Geteuid() != 0 || shim.AuditArch() == 0 || unix.MountSetattr(-1, "", 0, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}) != unix.ENOENT {
		return false
	}
	_, err := syscall.ForkExec("", nil, &syscall.ProcAttr{Sys: &syscall.SysProcAttr{Cloneflags: namespaces}})
	return err == unix.ENOENT
}

// findRuntime gives an OCI runtime, told to leave cgroups to us. crun is the faster, and refuses hosts with v1 and v2 side by side.
func (d *Driver) findRuntime() []string {
	if path, err := exec.LookPath("crun"); err == nil && len(d.group.V1) == 0 {
		return []string{path, "--cgroup-manager=disabled"}
	}
	if path, err := exec.LookPath("runc"); err == nil {
		return []string{path, "--rootless=true"}
	}
	return nil
}

// Boot names this boot of the machine.
func (d *Driver) Boot() string { return d.boot }

// Labels say what it can run; see also [Driver.BeginTrials]. It begins the trials that are due, and does not block.
func (d *Driver) Labels() map[string]string {
	d.beginTrials(false)
	sandbox := d.sandbox && d.lastFault(sandboxes) == ""
	labels := map[string]string{
		jobspec.SandboxLabel: strconv.FormatBool(sandbox),
		jobspec.ImagesLabel:  strconv.FormatBool(sandbox && d.runtime != nil && d.lastFault(images) == ""),
		jobspec.DisksLabel:   strconv.FormatBool(d.WhyNoDisks() == ""),
	}
	labels[jobspec.LowestPortLabel] = strconv.Itoa(LowestPort())
	maps.Copy(labels, d.devices.Catalog().Labels())
	if d.sandbox && !sandbox {
		labels[jobspec.HostOnlyLabel] = "true"
	} else if d.lastFault(rootSandboxes) != "" {
		labels[jobspec.HostOnlyLabel] = "root"
	}
	if d.nests() {
		labels[jobspec.NestedLabel] = strconv.FormatBool(sandbox && d.lastFault(nesting) == "")
		if d.WhyNoBuilds() == "" {
			labels[jobspec.BuildahLabel] = "true"
		}
	}
	return labels
}

// Close leaves tasks running for the next daemon, but for those that hold locks. Nothing is to be started beside or after it.
func (d *Driver) Close() {
	d.trials.close()
	d.end()
	for _, p := range d.processes() {
		p.checkMemory()
		p.detach()
	}
	d.follows.Wait()
	d.closeDiskSet()
	d.shims.Close()
	for _, dir := range slices.Concat(d.group.dirs(), d.former.dirs()) {
		_ = unix.Rmdir(dir) // unless tasks are in it
	}
}

func (d *Driver) processes() []*Process {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Values(d.live))
}

func (d *Driver) process(name string) *Process {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.live[name]
}

func (d *Driver) dir(name string) string { return filepath.Join(d.cfg.Dir, tasksDir, name) }
