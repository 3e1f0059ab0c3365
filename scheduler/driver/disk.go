package driver

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/mounter"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
)

// The disk of a contained task is a sparse ext4 image on a loop device (docs/design/containment.md#disk). Its mounts
// are attached nowhere on the host, so they and the device go away with their last descriptor.

const (
	imagePrefix = "disk."
	diskWait    = 3 * time.Second // for another mount of an image to end
)

// diskImage names the image by this boot. It has no journal, so it must not be mounted after a power cut.
func (d *Driver) diskImage(task string) string { return filepath.Join(d.dir(task), imagePrefix+d.boot) }

func makeDisk(ctx context.Context, image string, sizeBytes int64) error {
	mkfs, err := mounter.FindProgram("mke2fs")
	if err != nil {
		return err
	}
	if err := cmp.Or(os.WriteFile(image, nil, 0o600), os.Truncate(image, sizeBytes)); err != nil {
		return err
	}
	said, err := exec.CommandContext(ctx, mkfs, "-q", "-F", "-t", "ext4", "-T", "default", "-b", "4096", "-i", "8192",
		"-m", "0", "-O", "^has_journal,^resize_inode,sparse_super2",
		"-E", "lazy_itable_init=1,nodiscard,num_backup_sb=0", image).CombinedOutput()
	if err != nil {
		return fmt.Errorf("mke2fs: %v: %.200s", err, bytes.TrimSpace(said))
	}
	return nil
}

// mountDisk returns a descriptor of a new mount of an image. The loop device keeps the image open, and with it a lock
// that keeps a mount for writing apart from all others.
func mountDisk(image string, writable bool) (int, error) {
	mode, lock, flags := os.O_RDONLY, unix.LOCK_SH, []string{"ro"}
	if writable {
		mode, lock, flags = os.O_RDWR, unix.LOCK_EX, []string{"nobarrier", "noinit_itable"}
	}
	file, err := os.OpenFile(image, mode, 0)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	for end := time.Now().Add(diskWait); unix.Flock(int(file.Fd()), lock|unix.LOCK_NB) != nil; {
		if time.Now().After(end) {
			return 0, dc.Errorf(dc.Busy, "mount", "", "the task's disk is still in use; try again")
		}
		time.Sleep(10 * time.Millisecond)
	}
	device, err := mounter.AttachLoop(file, mode, 0)
	if err != nil {
		return 0, fmt.Errorf("loop device: %v", err)
	}
	defer device.Close()
	config, err := unix.Fsopen("ext4", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, fmt.Errorf("ext4: %v", err)
	}
	defer unix.Close(config)
	err = cmp.Or(
		unix.FsconfigSetString(config, "source", device.Name()), unix.FsconfigSetString(config, "errors", "remount-ro"))
	for _, flag := range flags {
		err = cmp.Or(err, unix.FsconfigSetFlag(config, flag))
	}
	if err = cmp.Or(err, unix.FsconfigCreate(config)); err != nil {
		return 0, fmt.Errorf("mount %s: %v", device.Name(), err)
	}
	return unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV)
}

// openWorkDir returns a descriptor of an attempt's working directory.
func (d *Driver) openWorkDir(task string) (int, error) {
	const flags = unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC
	if _, err := os.Lstat(d.diskImage(task)); err != nil {
		return unix.Open(filepath.Join(d.dir(task), shim.WorkDir), flags, 0)
	}
	if p := d.process(task); p != nil {
		if !chans.Closed(p.started) { // its sandbox is being built
			return 0, fs.ErrNotExist
		}
		pid := p.ShimPID()
		if fd, err := unix.Open(fmt.Sprintf("/proc/%d/root%s", pid, shim.WorkPath), flags, 0); err == nil {
			if p.ShimPID() == pid {
				return fd, nil
			}
			_ = unix.Close(fd)
		}
	}
	return d.lastDisk.open(d.diskImage(task), shim.WorkDir, flags)
}

// A diskCache keeps read-only mounts for a second, because a large file is read in many requests.
type diskCache struct {
	mu     sync.Mutex
	mounts map[string]int // by image
}

func (c *diskCache) open(image, name string, flags int) (int, error) {
	c.mu.Lock()
	if mount, ok := c.mounts[image]; ok {
		defer c.mu.Unlock()
		return unix.Openat(mount, name, flags, 0)
	}
	c.mu.Unlock()
	mount, err := mountDisk(image, false)
	if err != nil {
		return 0, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mounts == nil {
		c.mounts = map[string]int{}
	}
	c.mounts[image] = mount
	time.AfterFunc(time.Second, func() {
		c.mu.Lock()
		delete(c.mounts, image)
		c.mu.Unlock()
		_ = unix.Close(mount)
	})
	return unix.Openat(mount, name, flags, 0)
}

// thinDisk gives the host back all space of an ended task's image that its working directory does not need. The
// mount point is removed to mark that as done.
func (d *Driver) thinDisk(task string) error {
	entries, _ := os.ReadDir(d.dir(task))
	var err error
	for _, e := range entries {
		path := filepath.Join(d.dir(task), e.Name())
		switch {
		case strings.HasPrefix(e.Name(), imagePrefix) && path != d.diskImage(task):
			err = errors.Join(err, os.Remove(path))
		case e.Name() == shim.DiskDir:
			switch failed := trimDisk(d.diskImage(task)); {
			case errors.Is(failed, dc.Busy): // it is being read
			case errors.Is(failed, fs.ErrNotExist):
				err = errors.Join(err, os.Remove(path))
			default:
				err = errors.Join(err, failed, os.Remove(path))
			}
		}
	}
	return err
}

func trimDisk(image string) error {
	mount, err := mountDisk(image, true)
	if err != nil {
		return err
	}
	defer unix.Close(mount)
	root, err := os.OpenRoot("/proc/self/fd/" + strconv.Itoa(mount))
	if err != nil {
		return err
	}
	defer root.Close()
	err = errors.Join(root.RemoveAll(shim.TempDir), root.RemoveAll(shim.VarDir), root.RemoveAll(shim.BundleDir),
		root.RemoveAll(shim.ScratchDir))
	top, failed := root.Open(".")
	if failed != nil {
		return failed
	}
	defer top.Close()
	// It fails if the host's file system cannot punch holes. The space then comes back with the whole directory.
	_ = mounter.Trim(top, 0, math.MaxInt64)
	return err
}
