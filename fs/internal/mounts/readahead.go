package mounts

import (
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// DeviceOf returns the device number of the mount at root, without sending it a request.
func DeviceOf(root string) (uint64, error) {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, root, unix.AT_STATX_DONT_SYNC, 0, &st)
	return unix.Mkdev(st.Dev_major, st.Dev_minor), err
}

// SetReadAhead says how far the kernel reads ahead in the files of a mount that are opened from now on. It needs root,
// and must come after the answer to INIT, which can only lower the value.
func SetReadAhead(device uint64, sizeBytes int) error {
	setting := fmt.Sprintf("/sys/class/bdi/%d:%d/read_ahead_kb", unix.Major(device), unix.Minor(device))
	return os.WriteFile(setting, []byte(strconv.Itoa(sizeBytes/1024)), 0)
}
