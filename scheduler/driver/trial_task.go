package driver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/disk"
	"missingos/scheduler/driver/internal/unpacked"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/buildjob"
	"missingos/srv/dc/work"
)

const (
	trialDir     = "trial"
	trialTaskDir = trialDir + "/node" // the directory of a trial's driver
	trialProgram = "/bin/true"
	trialTimeout = time.Minute
	trialUser    = 65534 // nobody
	trialDiskMiB = 2 * jobspec.MinDiskMiB
	// With less space or fewer inodes on the node's drive, a failure says nothing about the host.
	trialBytes, trialInodes = 4 * dc.MiB, 256
	// trialOutputBytes is how much of the end of a failed trial's output is kept.
	trialOutputBytes = 300
)

// A trialTask takes the path of a real task, under a driver of its own, so that nobody takes it for one of the node's.
type trialTask struct {
	spec  string
	owner uint32
	disk  string                 // where it has one, if at all
	setUp func(*Driver) error    // optional; for that driver
	amend func(p *Process) error // optional; between its preparation and its start
}

const plainTrial = "{command: [" + trialProgram + "]}"

func (d *Driver) trySandbox() (fault string, _ error) {
	return d.try(trialTask{spec: plainTrial, owner: trialUser})
}

// tryRootSandbox makes the further mounts that keep the host's root from changing /proc.
func (d *Driver) tryRootSandbox() (fault string, _ error) { return d.try(trialTask{spec: plainTrial}) }

// tryRuntime runs the host's programs in an image. The runtime gets no cgroup of its own, and for most images no pid
// namespace. runc has announced that it will refuse that.
func (d *Driver) tryRuntime() (fault string, _ error) {
	return d.try(trialTask{
		spec: "{image: " + jobspec.DataPath + "root, command: [" + trialProgram + "]}",
		setUp: func(own *Driver) error {
			own.cfg.Data = func(context.Context, *work.Owner) fs.FS { return os.DirFS(own.cfg.Dir) }
			own.runtime, own.appArmorProfile = d.runtime, d.appArmorProfile
			own.ImageCache().Start(unpacked.Drive{ReserveBytes: 1}) // the image is empty, so it needs no reserve
			// Without a file in the program's place, the shim would report any failure as a missing command.
			program := filepath.Join(own.cfg.Dir, "root", trialProgram)
			return cmp.Or(os.MkdirAll(filepath.Dir(program), 0o755), os.WriteFile(program, nil, 0o755))
		},
		amend: func(p *Process) error { return mountHostPrograms(p.path(shim.BundleDir + "/config.json")) },
	})
}

func mountHostPrograms(configFile string) error {
	var config specs.Spec
	if err := readJSON(configFile, &config); err != nil {
		return err
	}
	for _, dir := range buildjob.HostPrograms {
		if source, err := filepath.EvalSymlinks(dir); err == nil {
			config.Mounts = append(config.Mounts, specs.Mount{
				Destination: dir, Type: "bind", Source: source, Options: []string{"rbind", "ro", "nosuid", "nodev"},
			})
		}
	}
	return writeJSON(configFile, &config)
}

func (d *Driver) tryDisk() (fault string, _ error) {
	const spec = `{command: [/bin/sh, -c, "echo trial >/tmp/disk/file"]}`
	return d.try(trialTask{spec: spec, owner: trialUser, disk: "/tmp/disk"})
}

// tryNesting gives nesting tasks the AppArmor profile only on a host where they need it.
func (d *Driver) tryNesting() (fault string, err error) {
	with := func(profile bool) (string, error) {
		return d.try(trialTask{
			spec: plainTrial, owner: trialUser,
			setUp: func(own *Driver) error { own.needsNestingProfile.Store(profile); return nil },
			amend: func(p *Process) error {
				p.OwnProgram = true
				p.Command = slices.Concat([]string{shim.ProgramPath}, d.cfg.Shim[1:], []string{shim.TryNestingArgument})
				return nil
			},
		})
	}
	if fault, err = with(false); fault == "" || !hasAppArmor() {
		d.needsNestingProfile.Store(err != nil && d.needsNestingProfile.Load())
		return fault, err
	}
	if err := nestingProfile.load(); err != nil {
		return fmt.Sprintf("%s, and the AppArmor profile %s cannot be loaded: %v", fault, nestingProfile.name, err), nil
	}
	if fault, err = with(true); err == nil {
		d.needsNestingProfile.Store(fault == "")
	}
	return fault, err
}

func (d *Driver) tryBuild() (fault string, _ error) {
	programs, err := d.findBuilder()
	if err != nil {
		return "", err
	}
	return d.try(trialTask{
		spec:  "{own-users: true, command: [" + buildjob.Program + ", " + buildjob.TrialFlag + "]}",
		owner: trialUser, disk: buildjob.Cache,
		amend: func(p *Process) error { p.Programs = programs; return nil },
	})
}

// try runs a task, and returns why that has failed. An error says nothing about the host.
func (d *Driver) try(task trialTask) (fault string, _ error) {
	dir := filepath.Join(d.cfg.Dir, trialTaskDir)
	defer os.RemoveAll(dir)
	err := cmp.Or(d.probeShim(shim.TrialsArgument, "make trials", &d.shimMakesTrials), checkTrialSpace(d.cfg.Dir),
		os.RemoveAll(dir), os.MkdirAll(dir, 0o700))
	if err != nil {
		return "", err
	}
	if err := unix.Access(trialProgram, unix.X_OK); err != nil {
		return "", fmt.Errorf("%s: %w", trialProgram, err)
	}
	own, err := New(Config{
		Dir: dir, Shim: d.cfg.Shim, Cgroup: d.cfg.Cgroup, Disks: memoryDisks(d.cfg.Disks),
		NestedContainers: d.cfg.NestedContainers, FollowMounts: d.cfg.FollowMounts,
	})
	if err != nil {
		return "", err
	}
	defer own.Close()
	own.needsNestingProfile.Store(d.needsNestingProfile.Load())
	if task.setUp != nil {
		if err := task.setUp(own); err != nil {
			return "", err
		}
	}
	ctx, cancel := context.WithTimeout(d.life, trialTimeout)
	defer cancel()
	fault, err = own.runTrialTask(ctx, task)
	if err = cmp.Or(ctx.Err(), err); err == nil && fault != "" {
		err = cmp.Or(shortageIn(fault), checkTrialSpace(d.cfg.Dir))
	}
	if err != nil {
		return "", err
	}
	return fault, nil
}

func checkTrialSpace(dir string) error {
	var fs unix.Statfs_t
	err := unix.Statfs(dir, &fs)
	if err == nil && (int64(fs.Bavail)*fs.Bsize < trialBytes || fs.Files > 0 && fs.Ffree < trialInodes) {
		return errors.New("the node's drive is full")
	}
	return err
}

// runTrialTask is Start for the driver of a trial, and waits for the task's end.
func (d *Driver) runTrialTask(ctx context.Context, task trialTask) (fault string, _ error) {
	spec, err := jobspec.Parse([]byte(task.spec))
	if err != nil {
		return "", err
	}
	p := d.newProcess((&work.Attempt{Number: 1}).Name())
	d.group.child(p.name).destroy() // what a crash has left
	if err := os.Mkdir(p.dir, 0o700); err != nil {
		return "", err
	}
	defer d.group.child(p.name).destroy()
	err = p.prepare(ctx, &Task{
		Attempt: &work.Attempt{Number: 1}, Owner: &work.Owner{Uid: task.owner, Gid: task.owner},
		Text: []byte(task.spec), Spec: spec, Format013: true,
	})
	if err == nil && task.disk != "" {
		volume := jobspec.Volume{Target: task.disk, DiskMiB: trialDiskMiB}
		err = p.openDisk(ctx, volume, &work.Volume{Path: []byte(trialDir)})
	}
	if err != nil {
		return err.Error(), nil
	}
	if task.amend != nil {
		err = task.amend(p)
	}
	if err = cmp.Or(err, writeJSON(p.path(shim.BriefFile), &p.record)); err != nil {
		return "", err
	}
	if err := p.spawn(); err != nil {
		return err.Error(), nil
	}
	p.Order(shim.Order{Deadline: shim.Now() + trialTimeout})
	defer context.AfterFunc(ctx, p.Abort)()
	<-p.Done()
	switch exit := p.Exit(); {
	case exit.Cause == shim.Itself && exit.Code == 0:
		return "", nil
	case exit.Cause == shim.Itself && !exit.OutOfMemory:
		return cmp.Or(p.lastWords(), exit.Reason), nil
	case exit.Cause == shim.Failed && !exit.OutOfMemory:
		return exit.Reason, nil
	default:
		return "", errors.New(exit.Reason)
	}
}

// shortageIn returns a failure as an error if its cause will pass. Other processes report theirs only as text.
func shortageIn(failure string) error {
	for _, shortage := range []unix.Errno{unix.EAGAIN, unix.ENOMEM, unix.EMFILE, unix.ENFILE, unix.EDQUOT} {
		if strings.Contains(strings.ToLower(failure), shortage.Error()) {
			return errors.New(failure)
		}
	}
	return nil
}

// lastWords returns the end of what a task that has ended has printed, on one line.
func (p *Process) lastWords() string {
	var text []byte
	for _, stream := range slices.Backward([]int{0, 1}) { // a trial's verdict is on its standard output
		printed, _, _, _ := p.Output(stream, 0, 64*dc.KiB) // without it, the exit status has to do
		text = append(append(text, printed...), ' ')
	}
	line := strings.Join(strings.Fields(string(text)), " ")
	return strings.ToValidUTF8(line[max(0, len(line)-trialOutputBytes):], "")
}

// memoryDisks serves disks as the node does, from images that are not in the cluster.
func memoryDisks(node DiskConfig) DiskConfig {
	return DiskConfig{
		Attach: func(context.Context, *Task, uint64) (uint64, error) { return 1, nil },
		Open:   func(context.Context, uint64, uint64) (DiskImage, error) { return disk.NewMemoryImage() },
		Serve:  node.Serve,
	}
}
