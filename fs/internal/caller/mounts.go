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

// parseMounts gives the library one line at a time, since it refuses a whole table for one line that is malformed or
// too long. What makes a line that long is its last field, such as the layers of an overlay, so that is cut off.
func parseMounts(text []byte) (table []*Mount) {
	for line := range bytes.Lines(text) {
		line = line[:min(len(line), bufio.MaxScanTokenSize-1)]
		mount, _ := mountinfo.GetMountsFromReader(bytes.NewReader(line), nil)
		table = append(table, mount...)
	}
	return table
}
