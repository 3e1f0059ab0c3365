package daemonfs

import (
	"context"
	"path"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/pathname"
)

// Publish gives a file another name in its directory, and returns when that is durable. It returns dc.Exists if the
// name is taken.
func (f Files) Publish(ctx context.Context, name, newName string) error {
	dir, err := f.Stat(ctx, pathname.Dir(name))
	if err != nil {
		return err
	}
	_, err = f.cfg.Node.Rename(ctx, dir.Ino, path.Base(name), dir.Ino, newName, unix.RENAME_NOREPLACE)
	if err != nil {
		return err
	}
	return f.cfg.Core.SyncDeferred(ctx, dir.Ino)
}
