package caller

import (
	"os"
	"strconv"
)

// An Answer is yes, no or unknown. Compare it with Yes to take unknown for no, and with No to take unknown for yes.
type Answer int

// The answers.
const (
	Unknown Answer = iota
	No
	Yes
)

func answer(yes, known bool) Answer {
	switch {
	case !known:
		return Unknown
	case yes:
		return Yes
	}
	return No
}

var proc = "/proc"

// Fake takes all answers about other processes from dir, which a test fills like /proc. What it lacks is unknown.
// No question may be under way during this call or that of restore.
func Fake(dir string) (restore func()) {
	was := proc
	proc = dir
	return func() { proc = was }
}

// path returns the path of a file in the directory of a thread.
func path(thread uint32, name string) string { return proc + "/" + decimal(thread) + "/" + name }

func decimal(id uint32) string { return strconv.FormatUint(uint64(id), 10) }

// read returns the content of a file in the directory of a thread.
func read(thread uint32, name string) (text string, known bool) {
	content, err := os.ReadFile(path(thread, name))
	return string(content), err == nil
}

// listIDs lists the entries of a directory whose names are numbers.
func listIDs(dir string) (ids []uint32, _ error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if id, err := strconv.ParseUint(e.Name(), 10, 32); err == nil {
			ids = append(ids, uint32(id))
		}
	}
	return ids, err
}
