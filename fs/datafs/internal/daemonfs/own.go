package daemonfs

import (
	"context"
	"errors"
	"path"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/pathname"
)

// OwnDir creates a directory for a user in one that exists, as root. If the name is there, it must be a directory that
// only that user can change.
func (f Files) OwnDir(ctx context.Context, name string, uid, gid, mode uint32) error {
	a, err := f.walk(ctx, name, false)
	if errors.Is(err, dc.NotFound) {
		if a, err = f.Stat(ctx, pathname.Dir(name)); err != nil {
			return err
		}
		create := file.Make{Dir: a.Ino, Name: path.Base(name), Mode: file.Dir | mode, Exclusive: true}
		a, _, err = f.cfg.Node.Make(ctx, create)
		if errors.Is(err, dc.Exists) {
			a, err = f.walk(ctx, name, false)
		}
	}
	switch {
	case err != nil:
	case !a.IsDir() || a.UID != uid && a.UID != 0 || a.Mode&(unix.S_IWGRP|unix.S_IWOTH) != 0:
		err = dc.Errorf(dc.Denied, "", "", "%s/%s must be a directory that only uid %d can change; have root repair it",
			service.UsualPath, name, uid)
	case a.UID != uid: // also if an earlier call was interrupted here
		_, err = f.cfg.Node.SetAttr(ctx, a.Ino, file.SetAttr{UID: &uid, GID: &gid})
	}
	return err
}
