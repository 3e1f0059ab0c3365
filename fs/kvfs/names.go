package kvfs

import (
	"missingos/srv/dc/rowname"
)

const controlName = ".dc"

// segmentOf gives the key's segment that a file name stands for.
func segmentOf(name string) string { return rowname.Key(name) }

// nameOf is segmentOf's inverse.
func nameOf(segment string) string { return rowname.Of(segment) }

func join(dir, segment string) string {
	if dir == "" {
		return segment
	}
	return dir + "/" + segment
}
