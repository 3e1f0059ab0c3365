package daemonfs

import (
	"cmp"
	"context"
	"errors"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/images"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// DiskImage finds the image of a disk in dir, which the caller must be allowed to read and write. If dir is empty, it
// creates one of size 0 whose filesystem has yet to be made. Several callers may do so at once.
func (f Files) DiskImage(ctx context.Context, dir file.Ino) (file.Attr, error) {
	if err := cmp.Or(f.cfg.Node.CheckDisks(), f.checkMode(ctx, dir, fuse.X_OK)); err != nil {
		return file.Attr{}, err
	}
	a, err := f.cfg.Node.Lookup(ctx, dir, file.DiskImage)
	if errors.Is(err, dc.NotFound) {
		a, err = f.makeDiskImage(ctx, dir)
		if errors.Is(err, dc.Exists) {
			a, err = f.cfg.Node.Lookup(ctx, dir, file.DiskImage)
		}
	}
	if err == nil {
		err = f.checkDiskImage(ctx, a)
	}
	if err != nil {
		return file.Attr{}, err
	}
	return a, nil
}

// AttachDisk makes node the holder of an image under the token was+1. It returns dc.Conflict if the token is no longer
// was. A worker makes the image untrusted, and any other node is refused an untrusted one with dc.Denied. The principal
// of ctx must be the daemon of a full member.
func (f Files) AttachDisk(
	ctx context.Context, image file.Ino, was uint64, node dc.NodeID, worker bool,
) (file.Attr, error) {
	if err := f.cfg.Node.CheckDisks(); err != nil {
		return file.Attr{}, err
	}
	return f.cfg.Node.DiskMarker.AttachDisk(ctx, image, was, node, worker)
}

func (f Files) makeDiskImage(ctx context.Context, dir file.Ino) (file.Attr, error) {
	a, err := f.cfg.Node.Stat(ctx, dir, 0)
	if err != nil {
		return a, err
	}
	create := file.Access{Ino: dir, Name: file.DiskImage, Want: file.MayRead | file.MayWrite}
	if err := cmp.Or(f.cfg.Rights.Permit(ctx, create), checkRootsTask(ctx, a, fuse.W_OK|fuse.X_OK)); err != nil {
		return a, err
	}
	a, _, err = f.cfg.Quotas.Make(ctx, file.Make{
		Dir: dir, Name: file.DiskImage, Mode: file.Regular | 0o600, Exclusive: true, Disk: true,
	})
	return a, err
}

func (f Files) checkDiskImage(ctx context.Context, a file.Attr) error {
	switch {
	case !a.IsRegular():
		return dc.Errorf(dc.Invalid, "", file.DiskImage,
			"it is not a regular file, and links are not followed; name the directory that has the image itself")
	case !a.Disk.Image:
		return dc.Errorf(dc.Denied, "", file.DiskImage, "it is an ordinary file, which no node mounts; copy a disk "+
			"with `clone`, or have an administrator run `echo trust-disk > SOURCE/.dc/ctl`")
	}
	const both = fuse.R_OK | fuse.W_OK
	err := cmp.Or(f.checkMode(ctx, a.Ino, both), checkRootsTask(ctx, a, both),
		f.cfg.Rights.Permit(ctx, file.Access{Ino: a.Ino, Want: both}))
	if errors.Is(err, dc.Denied) {
		return dc.Errorf(dc.Denied, "", file.DiskImage,
			"the job must be allowed to read and write it; submit it as the file's owner, or have that allowed: %w",
			err)
	}
	return err
}

// checkRootsTask is [realPath.checkRoot] for one inode.
func checkRootsTask(ctx context.Context, a file.Attr, access uint32) error {
	if (realPath{names: []string{""}, attrs: []file.Attr{a}}).checkRoot(ctx, access) != nil {
		return dc.Errorf(dc.Denied, "", a.Ino.String(), "a task of uid 0 may not write it")
	}
	return nil
}

// OpenImage opens an image that this node holds under a token. Any earlier Image of it must have been closed.
func (f Files) OpenImage(ctx context.Context, ino file.Ino, token uint64) (*images.Image, error) {
	c, err := f.cfg.Node.Open(f.cfg.Node.Here(ctx), ino, fuse.R_OK)
	if err != nil {
		return nil, err
	}
	return f.cfg.Core.OpenImage(&c, token)
}
