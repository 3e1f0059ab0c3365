package data

import (
	"path"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

const maxPathBytes = 4096 // PATH_MAX

// Path gives one name of an inode, below the root, if who could find it by listing directories. Otherwise it is empty, as it is for a
// file without a name and for a name too long to be used.
func Path(rd storage.Reader, who *command.DataCaller, ino file.Ino) string {
	in, ok := loadInode(rd, ino)
	if !ok || in.Nlink == 0 {
		return ""
	}
	name := ""
	for inoOf(in) != file.Root {
		name = path.Join(string(in.Name), name)
		in, ok = loadInode(rd, file.Ino(in.Parent))
		if !ok || !may(in, who, WantRead|WantExec) || len(name) > maxPathBytes {
			return ""
		}
	}
	return name
}
