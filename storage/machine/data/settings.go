package data

import (
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc/file"
	"missingos/storage/command"
)

// configure changes a directory's own settings. Those of the tree below it are found by climbing.
func (o *operation) configure(c *command.DataConfigure) (*command.DataResult, error) {
	const op = "configure"
	dir, err := liveDir(o.tx, op, file.Ino(c.Ino))
	if err != nil {
		return nil, err
	}
	if err := needOwner(op, dir, o.who); err != nil {
		return nil, err
	}
	proto.Merge(dir, &command.DataInode{Settings: c.Settings})
	dir.Ctime = o.now
	o.put(dir)
	return answer(dir), nil
}
