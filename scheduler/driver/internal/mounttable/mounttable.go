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

// parse gives the library one line at a time, since it refuses a whole table for one line that is malformed or too
// long. What makes a line that long is its last field, such as the layers of an overlay, so that is cut off.
func parse(text []byte) (table []*mountinfo.Info) {
	for line := range bytes.Lines(text) {
		line = line[:min(len(line), bufio.MaxScanTokenSize-1)]
		mount, _ := mountinfo.GetMountsFromReader(bytes.NewReader(line), nil)
		table = append(table, mount...)
	}
	return table
}
