package daemonfs

import (
	"cmp"
	"context"
	"errors"
	"path"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/service"
	"missingos/fs/datafs/internal/snapshots"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/pathname"
	"missingos/srv/dc/work"
)

// SnapshotVolume finds the image of a disk in a snapshot (docs/design/disk-snapshots.md). The caller must be allowed to
// read it. For a task of another user, that user must.
//
//  1. Find the live directory and its snapshot, as the task's user.
//  2. Descend in the snapshot to the source and its image.
//  3. Check that the source is still the one that was asked for, and that the image may be read.
//  4. Check that it was the image of a disk, with a filesystem.
func (f Files) SnapshotVolume(ctx context.Context, s work.Source) (*work.Volume, error) {
	if f.cfg.Node.Snapshotter == nil {
		return nil, dc.Errorf(dc.Unsupported, "", "", "the service has no snapshots")
	}
	if err := f.cfg.Node.Formats.Check(dc.Format015); err != nil {
		return nil, err
	}
	ctx = asTaskUser(ctx, s)
	dir, name, below, _ := file.CutSnapshotPath("/" + s.Path)
	found, snapshot, err := f.findSnapshot(ctx, dir, name)
	if err != nil {
		return nil, err
	}
	v := &work.Volume{
		Ino: uint64(snapshot.Root), Dir: true, Snapshot: uint64(snapshot.ID),
		Path: []byte(path.Join(service.UsualPath, path.Join(found.names...), ".dc/snapshots", name, below)),
	}
	found, err = f.descend(ctx, found, snapshot, pathname.Names(path.Join(below, file.DiskImage)))
	if err != nil {
		return nil, err
	}
	source, image := found.attrs[len(found.attrs)-2], found.attrs[len(found.attrs)-1]
	if s.Ino != 0 && s.Ino != uint64(snapshots.Number(snapshot, source)) {
		return nil, dc.Errorf(dc.Invalid, "", "", "it has been replaced, and no longer leads to inode %d", s.Ino)
	}
	read := file.Access{Snapshot: snapshot.ID, Ino: image.Ino, Want: file.MayRead}
	if err := cmp.Or(f.cfg.Rights.Permit(ctx, read), found.checkRoot(ctx, fuse.R_OK)); errors.Is(err, dc.Denied) {
		return nil, dc.Errorf(dc.Denied, "", file.DiskImage,
			"the job must be allowed to read it; its owner can allow that, and take a new snapshot: %w", err)
	} else if err != nil {
		return nil, err
	}
	switch {
	case !image.IsRegular() || !image.Disk.Image:
		return nil, dc.Errorf(dc.Denied, "", file.DiskImage, "it was not the image of a disk when the snapshot was "+
			"taken, so no node mounts it; make a disk with `dcctl volume import`")
	case image.Disk.New:
		return nil, dc.Errorf(dc.Invalid, "", file.DiskImage, "it had no filesystem yet when the snapshot was taken")
	}
	v.Image, v.DiskBytes, v.Untrusted = uint64(image.Ino), image.Size, image.Disk.Untrusted
	return v, nil
}

// OpenSnapshotImage opens an image that [Files.SnapshotVolume] has found. A full member is refused an untrusted one.
func (f Files) OpenSnapshotImage(ctx context.Context, ino file.Ino, id file.SnapshotID) (*snapshots.Image, error) {
	return snapshots.OpenImage(ctx, f.cfg.Node, f.cfg.Blocks, ino, id)
}

// asTaskUser has the leaders check the modes, which no kernel has seen, for the user of a task.
func asTaskUser(ctx context.Context, s work.Source) context.Context {
	who, _ := dc.PrincipalOf(ctx)
	if who.UID != s.UID {
		who.UID, who.GID, who.Groups = s.UID, s.GID, s.Groups
	}
	via := *cmp.Or(who.Via, &dc.Delegation{Subject: who.UID, Believed: true})
	via.Unchecked, who.Via = true, &via
	return dc.WithPrincipal(ctx, who)
}

// findSnapshot also returns the path of the snapshot's live directory.
func (f Files) findSnapshot(ctx context.Context, dir, name string) (found realPath, s file.Snapshot, err error) {
	if found, err = f.resolve(ctx, dir, true); err != nil {
		return found, s, err
	}
	root := file.Root
	if len(found.attrs) > 0 {
		root = found.attrs[len(found.attrs)-1].Ino
	}
	if err := cmp.Or(checkVolumeNames(found.names), f.checkMode(ctx, root, fuse.X_OK)); err != nil {
		return found, s, err
	}
	s, err = f.cfg.Node.Snapshotter.FindSnapshot(ctx, root, name)
	return found, s, err
}

// descend adds a snapshot's top and some names below it to the path of its directory. It follows no symbolic link.
func (f Files) descend(ctx context.Context, at realPath, s file.Snapshot, names []string) (realPath, error) {
	if err := checkVolumeNames(names); err != nil {
		return at, err
	}
	reader := f.cfg.Node.Snapshotter.InSnapshot(s.ID)
	a, err := reader.Stat(ctx, s.Root)
	at.names, at.attrs = append(at.names, ".dc/snapshots/"+s.Name), append(at.attrs, a)
	for i := 0; i < len(names) && err == nil; i++ {
		if !a.IsDir() {
			return at, dc.Errorf(dc.NotDir, "", "", "%s is not a directory, and links in a snapshot are not followed",
				names[i-1])
		}
		a, err = reader.Lookup(ctx, a.Ino, names[i])
		if errors.Is(err, dc.NotFound) {
			return at, dc.Errorf(dc.NotFound, "", "", "the snapshot has no %s", path.Join(names[:i+1]...))
		}
		at.names, at.attrs = append(at.names, names[i]), append(at.attrs, a)
	}
	if err == nil { // only Stat leaves out the mark of an unfinished clone
		at.attrs[len(at.attrs)-1], err = reader.Stat(ctx, a.Ino)
	}
	return at, err
}
