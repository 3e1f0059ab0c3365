// Package doctor measures what a node needs from its machine, and judges the measurements of a cluster for
// `dcctl doctor`. [Machine] needs no daemon. Package service collects the measurements of all nodes.
package doctor

import (
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/fusecheck"
	"missingos/srv/doctor/doctorpb"
)

const (
	syncSamples = 9
	// diskPatience is how long a disk may hang before its node gives up its leaderships.
	diskPatience = 2 * time.Second
)

// Machine measures this machine, and the disk that holds dir, with the rights of this process.
func Machine(dir string) *doctorpb.Facts {
	facts := &doctorpb.Facts{Disk: measureDisk(dir), MissingControllers: missingControllers()}
	var name unix.Utsname
	if unix.Uname(&name) == nil {
		facts.Kernel = unix.ByteSliceToString(name.Release[:])
	}
	facts.KernelGaps = probeFeatures(facts.Kernel).gaps()
	if err := fusecheck.Check(); err != nil {
		facts.FuseProblem = err.Error()
	}
	if err := fusecheck.Timeout(); err != nil {
		facts.FuseTimeout = err.Error()
	}
	facts.Indexed, facts.Limits = isIndexed(), measureLimits()
	state, err := unix.Adjtimex(&unix.Timex{})
	facts.ClockSynchronized = err == nil && state != unix.TIME_ERROR
	return facts
}

// missingControllers lists the controllers that limit tasks and that neither version of cgroups offers here.
func missingControllers() []string {
	offered, _ := os.ReadFile("/sys/fs/cgroup/cgroup.controllers")
	return slices.DeleteFunc([]string{"memory", "cpu", "pids"}, func(controller string) bool {
		_, err := os.Stat("/sys/fs/cgroup/" + controller + "/cgroup.procs")
		return err == nil || slices.Contains(strings.Fields(string(offered)), controller)
	})
}

// measureDisk does not wait for a disk that hangs, but leaves a goroutine behind until that has passed.
func measureDisk(dir string) *doctorpb.Disk {
	done := make(chan *doctorpb.Disk, 1)
	go func() {
		disk := &doctorpb.Disk{Dir: dir}
		if err := examineDisk(disk); err != nil {
			disk.Error = err.Error()
		}
		done <- disk
	}()
	select {
	case disk := <-done:
		return disk
	case <-time.After(2 * diskPatience):
		hung := diskPatience.Microseconds()
		return &doctorpb.Disk{Dir: dir, MedianSyncUs: hung, LongestSyncUs: hung}
	}
}

// examineDisk times small synced writes like those of the Raft log. It begins none after diskPatience.
func examineDisk(disk *doctorpb.Disk) error {
	var fs unix.Statfs_t
	if err := unix.Statfs(disk.Dir, &fs); err != nil {
		return err
	}
	disk.FreeBytes, disk.TotalBytes = fs.Bavail*uint64(fs.Bsize), fs.Blocks*uint64(fs.Bsize)
	disk.InMemory = fs.Type == unix.TMPFS_MAGIC || fs.Type == unix.RAMFS_MAGIC
	f, err := os.CreateTemp(disk.Dir, ".doctor")
	if err != nil {
		return err
	}
	defer f.Close()
	if err := os.Remove(f.Name()); err != nil {
		return err
	}
	var took []time.Duration
	page := make([]byte, 4096)
	for start := time.Now(); len(took) == 0 || len(took) < syncSamples && time.Since(start) < diskPatience; {
		began := time.Now()
		if _, err := f.WriteAt(page, 0); err != nil {
			return err
		}
		if err := unix.Fdatasync(int(f.Fd())); err != nil {
			return err
		}
		took = append(took, time.Since(began))
	}
	slices.Sort(took)
	disk.MedianSyncUs, disk.LongestSyncUs = took[len(took)/2].Microseconds(), slices.Max(took).Microseconds()
	return nil
}
