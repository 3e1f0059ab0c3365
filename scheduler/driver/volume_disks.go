package driver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/disk"
	"missingos/scheduler/driver/internal/mounter"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/work"
)

const (
	// syncedFile, in a task's directory, says that all its writes to disks are durable.
	syncedFile = "synced"
	// probeDisksEvery is how often a node looks again whether it can have disks.
	probeDisksEvery = 10 * time.Second
)

// DiskConfig is what a driver needs for volumes that are disks (docs/design/disks.md).
type DiskConfig struct {
	// Attach makes this node the holder of an image that the task has got from Config.Volumes.
	Attach func(ctx context.Context, t *Task, image uint64) (token uint64, _ error)
	// Open opens an image as ctx's principal.
	Open func(ctx context.Context, image, token uint64) (DiskImage, error)
	// OpenSnapshot opens an image in a snapshot as ctx's principal.
	OpenSnapshot func(ctx context.Context, image, snapshot uint64) (DiskSnapshot, error)
	// Serve shows a device as the root of a FUSE connection, whose descriptor stays the caller's.
	Serve func(connection int, d *DiskDevice) (DiskServer, error)
	// Inherited is what the last daemon has left. Handover gives the place for the next one's, or nil.
	Inherited *handover.State
	Handover  func() *handover.State
}

// The types of DiskConfig.
type (
	DiskImage    = disk.Image
	DiskSnapshot = disk.Snapshot
	DiskDevice   = disk.Device
	DiskServer   = disk.Server
)

// volumeDisks is the driver's state for them.
type volumeDisks struct {
	*disk.Set
	shimChecked atomic.Bool

	mu     sync.Mutex
	lack   string
	probed time.Time
}

// A diskLink is a volume of a task whose shim has yet to start.
type diskLink struct {
	disk *disk.Disk
	view disk.View
}

// BecomeFlusher tells the kernel that this process is in the path of block I/O (PR_SET_IO_FLUSHER in prctl(2)). It then
// neither writes to a disk to find memory for the daemon, nor throttles it for a disk's dirty pages. Without
// CAP_SYS_RESOURCE it does nothing. Call it first: it stops the process until every thread has left the kernel.
func BecomeFlusher() {
	_, _, _ = syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0, 0)
}

func (d *Driver) newDiskSet() *disk.Set {
	return disk.NewSet(disk.Config{
		Shim: d.cfg.Shim, Cgroup: d.shims, Log: d.cfg.Log, Open: d.cfg.Disks.Open, Serve: d.cfg.Disks.Serve,
		OpenSnapshot: d.cfg.Disks.OpenSnapshot,
		MountFile:    func(connection int) (int, error) { return mountFuse(connection, "dc-disk", unix.S_IFREG) },
		Kill: func(task string) {
			if p := d.process(task); p != nil {
				p.Abort()
			}
		},
	})
}

// WhyNoDisks tells why this node cannot have disks, as "fault; advice". It is empty if the node can.
func (d *Driver) WhyNoDisks() string {
	if d.lastFault(sandboxes) != "" {
		return "sandboxes do not work; repair those first"
	}
	return cmp.Or(d.lackForDisks(), d.failure(disks, "install the modules loop and ext4, allow the daemon to use "+
		"them and to run the programs of e2fsprogs, and read dmesg"))
}

// lackForDisks is WhyNoDisks without the trials.
func (d *Driver) lackForDisks() string {
	switch {
	case !d.sandbox:
		return "tasks have no sandbox; run the daemon as root, on Linux 5.14 or later"
	case d.cfg.Disks.Serve == nil:
		return "the node does not mount /dc; start it with a mount point"
	}
	d.disks.mu.Lock()
	defer d.disks.mu.Unlock()
	if time.Since(d.disks.probed) > probeDisksEvery {
		d.disks.lack, d.disks.probed = mounter.Lack(), time.Now()
	}
	return d.disks.lack
}

// MeasureDisks calls report for each disk that is mounted. A nil Driver has none.
func (d *Driver) MeasureDisks(report func(source string, sizeBytes, usedBytes int64)) {
	d.MeasureDiskUse(func(source string, sizeBytes, usedBytes, _, _ int64) { report(source, sizeBytes, usedBytes) })
}

// MeasureDiskUse is [Driver.MeasureDisks] with the numbers of inodes, which are 0 if they are not known.
func (d *Driver) MeasureDiskUse(report func(source string, sizeBytes, usedBytes, inodes, usedInodes int64)) {
	if d == nil {
		return
	}
	for source, u := range d.disks.Measure() {
		report(source, u.SizeBytes, u.UsedBytes, u.Inodes, u.UsedInodes)
	}
}

// SyncDisks makes durable what was written to some images, or with nil to all, before the first call with an id.
// pending says that ctx has ended first. A nil Driver has no disks.
func (d *Driver) SyncDisks(ctx context.Context, id uint64, images []uint64) (found, pending bool, _ error) {
	if d == nil {
		return false, false, nil
	}
	return d.disks.SyncMounted(ctx, id, images)
}

// StopDisks syncs all disks before the daemon stops. For a final stop it first kills their tasks.
func (d *Driver) StopDisks(ctx context.Context, final bool) error { return d.disks.Stop(ctx, final) }

// openDisk mounts a disk on this node unless another task has, and tells the shim to take it.
func (p *Process) openDisk(ctx context.Context, v jobspec.Volume, found *work.Volume) error {
	d, t := p.driver, p.Task()
	if why := d.lackForDisks(); why != "" {
		return errors.New("this node cannot have disks: " + why)
	}
	if err := d.probeShim(mounter.ProbeArgument, "mount disks", &d.disks.shimChecked); err != nil {
		return err
	}
	who, _ := dc.PrincipalOf(ctx)
	mounted, note, err := d.disks.Acquire(ctx, disk.Request{
		Task: p.name, Who: who, Source: string(found.Path), Image: found.Image, SizeBytes: v.DiskMiB * dc.MiB,
		Snapshot: found.Snapshot,
		Attach:   func(ctx context.Context) (uint64, error) { return d.cfg.Disks.Attach(ctx, t, found.Image) },
	})
	if err != nil && causeOf(err) == shim.Lost {
		return dc.Errorf(dc.Unavailable, "", "", "%v", err)
	} else if err != nil {
		return err
	}
	p.addNote(note)
	p.links, p.DiskCount = append(p.links, diskLink{mounted, p.viewOf(v)}), d.disks.Count(p.name)
	p.Volumes = append(p.Volumes, shim.Volume{Target: v.Target, Disk: true, Dir: true, ReadOnly: v.ReadOnly})
	return nil
}

// viewOf has the disk store ids as the task sees them. Those of the host differ between nodes.
func (p *Process) viewOf(v jobspec.Volume) (view disk.View) {
	if p.RootID != 0 {
		view.UIDs, view.GIDs = p.Mappings()
	}
	if passesModes := p.HasRange() && p.UID == 0; !v.ReadOnly && !passesModes {
		view.Owner = &mounter.Owner{UID: p.UID, GID: p.GID}
	}
	return view
}

// causeOf tells whether the failure of a disk counts against its tasks. One that another attempt would meet again
// does, or a batch job would run for ever.
func causeOf(err error) shim.Cause {
	if errors.Is(err, dc.Unavailable) || errors.Is(err, dc.Stale) || errors.Is(err, context.DeadlineExceeded) {
		return shim.Lost
	}
	return shim.Failed
}

// closeDisks syncs the disks of a task that has ended, and leaves them. A failure overrules the task's exit, which may
// be its effect, or a success that rests on lost writes. It returns false if the next daemon has to do that.
func (p *Process) closeDisks() bool {
	d := p.driver
	if p.DiskCount == 0 && d.disks.Count(p.name) == 0 {
		return true
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	d.follows.Go(func() {
		select {
		case <-d.closing:
			cancel()
		case <-ctx.Done():
		}
	})
	if _, err := os.Lstat(p.path(syncedFile)); err != nil {
		err := d.disks.Sync(ctx, p.name)
		if ctx.Err() != nil {
			return false
		}
		if err == nil && d.disks.Count(p.name) < p.DiskCount {
			err = fmt.Errorf("%s: %w", shim.DiskFailed, disk.ErrDaemonEnded)
		}
		if err == nil {
			_ = os.WriteFile(p.path(syncedFile), nil, 0o600) // without it, a next daemon takes the task for lost
		} else if p.exit.Cause == shim.Ordered {
			p.exit.Reason = err.Error()
		} else {
			p.exit.Code, p.exit.Cause, p.exit.Reason = 128+int(unix.SIGKILL), causeOf(err), err.Error()
		}
	}
	d.disks.Leave(ctx, p.name)
	return true
}

// followEndedUsers takes the tasks from their disks that have ended while no daemon ran.
func (d *Driver) followEndedUsers(tasks []string) {
	for _, name := range tasks {
		if d.process(name) == nil && d.disks.Count(name) > 0 {
			d.ended(name)
		}
	}
}

func (d *Driver) closeDiskSet() {
	var next *handover.State
	if d.cfg.Disks.Handover != nil {
		next = d.cfg.Disks.Handover()
	}
	d.disks.Close(next)
}
