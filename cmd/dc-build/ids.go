package main

import (
	"fmt"
	"os"
	"strings"

	"missingos/srv/dc/lazyregexp"
)

// idRefusal matches how programs report EINVAL from a call that takes a user or a group. The kernel answers so for an
// id that the task does not have.
var idRefusal = lazyregexp.New(`(?i)(chown|owner|\bset\w*([ug]id|groups)|\b[ug]?id\b|identity).*invalid argument`)

// idCount is how many ids the task has. They begin with 0.
func idCount() (count uint32) {
	text, _ := os.ReadFile("/proc/self/uid_map") // the build has mounted /proc
	for line := range strings.Lines(string(text)) {
		var first, outside, size uint32
		if _, err := fmt.Sscan(line, &first, &outside, &size); err == nil {
			count = max(count, first+size)
		}
	}
	return count
}

func idLimit() string {
	return fmt.Sprintf("a build can use only the user and group ids 0 to %d, also in its base images", idCount()-1)
}
