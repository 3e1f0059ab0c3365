package data

import (
	"math"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
)

// maxDirLinks keeps a directory's link count exact in 32 bits. Programs such as find derive the number of
// subdirectories from it.
const maxDirLinks = math.MaxInt32

func (o *operation) mayAddSubdirectory(op string, dir *command.DataInode, name []byte) error {
	if dir.Nlink < file.MaxLinks || o.new014 && dir.Nlink < maxDirLinks {
		return nil
	}
	return dc.Errorf(dc.TooManyLinks, op, string(name), "the directory has %d subdirectories, the limit",
		dir.Nlink-dirLinks)
}
