package caller

import "strconv"

// path returns the path of a file in the directory of a thread.
func path(thread uint32, name string) string {
	return "/proc/" + strconv.FormatUint(uint64(thread), 10) + "/" + name
}
