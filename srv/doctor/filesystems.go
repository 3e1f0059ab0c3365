package doctor

import (
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"missingos/srv/doctor/doctorpb"
)

// testedFilesystems are those of storage/block's tests.
var testedFilesystems = []string{"ext4", "xfs", "btrfs"}

// Filesystems finds the types of the filesystems that hold some directories. It leaves out one that does not answer.
func Filesystems(dirs ...string) (found []*doctorpb.Filesystem) {
	mounts, _ := procfs.GetMounts() // without /proc, no type is known
	answers := make(chan *doctorpb.Filesystem, len(dirs))
	for _, dir := range dirs {
		go func() { answers <- &doctorpb.Filesystem{Dir: dir, Type: filesystemOf(dir, mounts)} }()
	}
	late := time.After(diskPatience)
	for range dirs {
		select {
		case f := <-answers:
			if f.Type != "" {
				found = append(found, f)
			}
		case <-late:
			return found
		}
	}
	return found
}

func filesystemOf(dir string, mounts []*procfs.MountInfo) string {
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_MNT_ID, &st) != nil {
		return ""
	}
	device := fmt.Sprintf("%d:%d", st.Dev_major, st.Dev_minor)
	for _, m := range mounts { // a subvolume of Btrfs has its own device, and Linux before 5.8 gives no mount
		if m.MajorMinorVer == device || st.Mask&unix.STATX_MNT_ID != 0 && uint64(m.MountID) == st.Mnt_id {
			return m.FSType
		}
	}
	return ""
}

// judgeFilesystems has a finding only for directories on a filesystem that is not tested.
func judgeFilesystems(nodes []*doctorpb.Facts) []Finding {
	var faults merger
	for _, facts := range nodes {
		for _, f := range facts.Filesystems {
			if !slices.Contains(testedFilesystems, f.Type) {
				faults.add(facts.Node, Finding{
					Check: "filesystems", Level: Warning, Text: f.Dir + " is on " + f.Type + ", which is untested",
					Advice: "Use ext4, XFS or Btrfs. Another may keep the space of deleted files, or lose synced data.",
				})
			}
		}
	}
	return faults.findings
}
