package caller

import (
	"bufio"
	"bytes"
	"os"

	"github.com/moby/sys/mountinfo"
)

// A Mount is a line of proc_pid_mountinfo(5).
type Mount = mountinfo.Info

// Mounts lists the mounts that a thread sees.
func Mounts(thread uint32) (table []*Mount, known bool) {
	text, err := os.ReadFile(path(thread, "mountinfo"))
	return parseMounts(text), err == nil
}

// OwnMounts lists the mounts that the daemon sees.
func OwnMounts() ([]*Mount, error) {
	text, err := os.ReadFile("/proc/self/mountinfo")
	return parseMounts(text), err
}

// OtherMounts lists the mounts of the other mount namespaces, as far as they are known.
func OtherMounts() (all []*Mount) {
	own, _ := os.Readlink("/proc/self/ns/mnt")
	seen := map[string]bool{own: true}
	for _, process := range Processes() {
		namespace, _ := os.Readlink(path(process, "ns/mnt"))
		if !seen[namespace] {
			seen[namespace] = true
			table, _ := Mounts(process) // it may have ended
			all = append(all, table...)
		}
	}
	return all
}

// maxFieldBytes has room for any path that a system call takes, also with escapes. A line's root, mount point and
// source together stay below the library's limit of 64 KiB.
const maxFieldBytes = 20 << 10

// parseMounts falls back to one line at a time, since the library refuses a whole table for one line that is malformed
// or too long. Long fields, such as the layers of an overlay, are then cut.
func parseMounts(text []byte) []*Mount {
	table, err := mountinfo.GetMountsFromReader(bytes.NewReader(text), nil)
	if err == nil {
		return table
	}
	table = nil
	for line := range bytes.Lines(text) {
		fields := bytes.Split(line, []byte(" "))
		for i, field := range fields {
			fields[i] = field[:min(len(field), maxFieldBytes)]
		}
		line = bytes.Join(fields, []byte(" "))
		line = line[:min(len(line), bufio.MaxScanTokenSize-1)] // which leaves out only options
		mount, _ := mountinfo.GetMountsFromReader(bytes.NewReader(line), nil)
		table = append(table, mount...)
	}
	return table
}
