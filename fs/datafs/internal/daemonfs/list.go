package daemonfs

import (
	"context"

	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc/file"
)

// List returns all entries of a directory, with their attributes, in the order of their names.
func (f Files) List(ctx context.Context, name string) (all []file.Entry, err error) {
	dir, err := f.Stat(ctx, name)
	for after := ""; err == nil; after = all[len(all)-1].Name {
		var page []file.Entry
		page, err = f.cfg.Node.List(ctx, dir.Ino, after, service.DirPage)
		all = append(all, page...)
		if len(page) < service.DirPage {
			break
		}
	}
	return all, err
}
