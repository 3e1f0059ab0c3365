package mounttable

import (
	"bufio"
	"bytes"
	"os"

	"github.com/moby/sys/mountinfo"
)

// Read returns the lines of /proc/self/mountinfo in their order.
func Read() ([]*mountinfo.Info, error) {
	text, err := os.ReadFile("/proc/self/mountinfo")
	return parse(text), err
}

// ReadThread is Read for a thread that has joined another mount namespace.
func ReadThread() ([]*mountinfo.Info, error) {
	text, err := os.ReadFile(ThreadFile)
	return parse(text), err
}

// ThreadFile is the table of the calling thread. poll(2) reports POLLPRI on it after a change.
const ThreadFile = "/proc/thread-self/mountinfo"

// maxFieldBytes has room for any path that a system call takes, also with escapes. A line's root, mount point and
// source together stay below the library's limit of 64 KiB.
const maxFieldBytes = 20 << 10

// parse falls back to one line at a time, since the library refuses a whole table for one line that is malformed or too
// long. Long fields, such as the layers of an overlay, are then cut.
func parse(text []byte) []*mountinfo.Info {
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
