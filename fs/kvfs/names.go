package kvfs

import (
	"strings"

	"missingos/srv/dc/rowname"
)

const controlName = ".dc"

// escapes are the sequences that names use for what they cannot hold.
var escapes = strings.NewReplacer("%00", "\x00", "%2E", ".", "%25", "%")

// segmentOf gives the key's segment that a file name stands for.
func segmentOf(name string) string {
	if !strings.Contains(name, "%") {
		return name
	}
	return escapes.Replace(name)
}

// nameOf is segmentOf's inverse.
func nameOf(segment string) string { return rowname.Of(segment) }

func join(dir, segment string) string {
	if dir == "" {
		return segment
	}
	return dir + "/" + segment
}
