package shim

import (
	"os"

	"golang.org/x/sys/unix"
)

// DiskDir, in a task's directory, is where the shim mounts the file system of a task with Brief.DiskBytes. On the host
// it stays empty.
const DiskDir = "disk"

// mountDisk attaches the task's file system, in the shim's namespace only.
func mountDisk() error {
	defer unix.Close(diskFD)
	b := &builder{}
	b.mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
	b.mkdir(0o700, DiskDir)
	b.do("mount", "its disk", func() error {
		return unix.MoveMount(diskFD, "", unix.AT_FDCWD, DiskDir, unix.MOVE_MOUNT_F_EMPTY_PATH)
	})
	b.do("mkdir", BundleDir, func() error { return os.Mkdir(DiskDir+"/"+BundleDir, 0o755) })
	return b.err
}

// scratch returns the path of a directory that the task writes to, relative to the task's directory.
func (b *Brief) scratch(name string) string {
	if b.DiskBytes > 0 {
		return DiskDir + "/" + name
	}
	return name
}
