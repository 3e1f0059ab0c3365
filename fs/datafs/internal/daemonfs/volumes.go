package daemonfs

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"path"
	"slices"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/pathname"
	"missingos/srv/dc/work"
)

const volumeMode = file.Dir | 0o755

// Volume finds the source of a volume, or creates it. It checks the caller's rights on the path and on where it leads.
// For a task of another user, root's rights apply only if nobody else has a say in where the path leads.
func (f Files) Volume(ctx context.Context, s work.Source) (*work.Volume, error) {
	who, _ := dc.PrincipalOf(ctx)
	if who.UID != 0 || s.UID == 0 {
		return f.volume(ctx, s)
	}
	v, err := Files{cfg: f.cfg, rootsOnly: true}.volume(ctx, s)
	if !errors.Is(err, errNotRoots) {
		return v, err
	}
	who.UID, who.GID, who.Groups = s.UID, s.GID, s.Groups
	v, err = f.volume(dc.WithPrincipal(ctx, who), s)
	if errors.Is(err, dc.Denied) {
		err = dc.Errorf(dc.Denied, "", "", "%v, so the rights of uid %d apply: %w", errNotRoots, s.UID, err)
	}
	return v, err
}

var errNotRoots = errors.New("users other than root can change its path")

// checkRootsName returns errNotRoots if a user other than root can have put entry into dir. In a sticky directory
// they can move a link of root into place, but only such a directory of root as they can write to.
func (f Files) checkRootsName(ctx context.Context, dir file.Ino, entry file.Attr, exists bool) error {
	d, err := f.cfg.Node.Stat(ctx, dir, 0)
	if err != nil {
		return err
	}
	protected := d.Mode&unix.S_ISVTX != 0 && (!exists || entry.IsDir() && entry.UID == 0)
	if d.UID != 0 || d.Mode&(unix.S_IWGRP|unix.S_IWOTH) != 0 && !protected {
		return errNotRoots
	}
	return nil
}

func (f Files) volume(ctx context.Context, s work.Source) (*work.Volume, error) {
	if err := checkVolumeNames(pathname.Names(s.Path)); err != nil {
		return nil, err
	}
	found, err := f.resolve(ctx, s.Path, true)
	if errors.Is(err, dc.NotFound) && s.Ino == 0 {
		err = f.makeSource(ctx, s)
		if err == nil {
			found, err = f.resolve(ctx, s.Path, true)
		}
	}
	if err != nil {
		return nil, err
	}
	if len(found.attrs) == 0 {
		return nil, dc.Errorf(dc.Invalid, "", "", "it leads to %s itself", service.UsualPath)
	}
	a := found.attrs[len(found.attrs)-1]
	if s.Ino != 0 && s.Ino != uint64(a.Ino) {
		return nil, dc.Errorf(dc.Invalid, "", "", "it has been replaced, and no longer leads to inode %d", s.Ino)
	}
	if !a.IsDir() && a.Mode&file.TypeMask != file.Regular {
		return nil, dc.Errorf(dc.Invalid, "", "", "it is neither a directory nor a regular file")
	}
	if err := cmp.Or(checkVolumeNames(found.names), found.checkRoot(ctx, 0), f.checkSource(ctx, s, found)); err != nil {
		return nil, err
	}
	v := &work.Volume{
		Ino: uint64(a.Ino), Dir: a.IsDir(), Path: []byte(path.Join(service.UsualPath, path.Join(found.names...))),
	}
	for _, dir := range found.attrs[:len(found.attrs)-1] {
		v.Above = append(v.Above, uint64(dir.Ino))
	}
	return v, nil
}

// checkVolumeNames refuses the names that mounts hide or treat specially.
func checkVolumeNames(names []string) error {
	i := slices.IndexFunc(names, func(name string) bool { return name == ".dc" || strings.HasPrefix(name, ".dc-") })
	if i >= 0 {
		return dc.Errorf(dc.Invalid, "", "", "the name %s is reserved", names[i])
	}
	return nil
}

// checkSource asks the policy and the job's mounts. The modes are checked at each use, but whoever holds an exclusive
// volume keeps others from it, and so must be allowed to change all its entries.
func (f Files) checkSource(ctx context.Context, s work.Source, found realPath) error {
	a := found.attrs[len(found.attrs)-1]
	want := file.AnyMode | file.MayRead
	if !s.ReadOnly {
		want |= file.MayWrite
	}
	if err := f.cfg.Rights.Permit(ctx, file.Access{Ino: a.Ino, Want: want}); err != nil || !s.Exclusive {
		return err
	}
	if who, _ := dc.PrincipalOf(ctx); a.Mode&unix.S_ISVTX != 0 && who.UID != 0 && who.UID != a.UID {
		return dc.Errorf(dc.Denied, "", "", "only its owner may hold a sticky directory exclusively")
	}
	return cmp.Or(f.checkMode(ctx, a.Ino, fuse.W_OK), found.checkRoot(ctx, fuse.W_OK))
}

// checkRoot applies modes to a job that a task of root has submitted. The service lets uid 0 pass, but that task has no
// capabilities. It must be able to search the directories above the path, and have the access last to its end.
func (p realPath) checkRoot(ctx context.Context, last uint32) error {
	who, _ := dc.PrincipalOf(ctx)
	if who.UID != 0 || who.Via == nil || len(who.Via.Parents) == 0 {
		return nil
	}
	for i, a := range p.attrs {
		want, has := uint32(fuse.X_OK), a.Mode
		if i == len(p.attrs)-1 {
			want = last
		}
		switch {
		case a.UID == 0:
			has >>= 6
		case a.ACL: // it may deny what the mode seems to allow
			has = 0
		case a.GID == who.GID || slices.Contains(who.Groups, a.GID):
			has >>= 3
		}
		if has&want != want {
			return dc.Errorf(dc.Denied, "", "", "a task of uid 0 may not use %s/%s",
				service.UsualPath, path.Join(p.names[:i+1]...))
		}
	}
	return nil
}

// makeSource creates a directory for the task's user. Another task may create it at the same time.
func (f Files) makeSource(ctx context.Context, s work.Source) error {
	dir, err := f.makeDirs(ctx, pathname.Dir(s.Path))
	if err != nil {
		return err
	}
	name, names := path.Base(s.Path), f.cfg.Node
	if who, _ := dc.PrincipalOf(ctx); who.UID == s.UID && who.GID == s.GID {
		_, err = f.makeDir(ctx, dir, name)
		return ignoreExists(err)
	}
	// It gets its name last, so that no failure leaves the source with the wrong owner.
	temporary := ".volume-" + rand.Text()
	if err := f.cfg.Rights.Permit(ctx, file.Access{Ino: dir, Name: name, Want: file.MayWrite}); err != nil {
		return err
	}
	a, _, err := names.Make(ctx, file.Make{Dir: dir, Name: temporary, Mode: volumeMode, Exclusive: true})
	if errors.Is(err, dc.Denied) { // the job may write only the source itself
		temporary = name
		a, err = f.makeDir(ctx, dir, name)
	}
	if err != nil {
		return ignoreExists(err)
	}
	_, err = names.SetAttr(ctx, a.Ino, file.SetAttr{UID: &s.UID, GID: &s.GID})
	if err == nil && temporary != name {
		_, err = names.Rename(ctx, dir, temporary, dir, name, unix.RENAME_NOREPLACE)
	}
	if err != nil {
		_, _ = names.Unlink(ctx, dir, temporary, true) // at worst an empty directory stays
	}
	return ignoreExists(err)
}

// makeDirs returns a directory in which the caller is going to create a name, and creates it first if need be.
func (f Files) makeDirs(ctx context.Context, name string) (file.Ino, error) {
	found, err := f.resolve(ctx, name, true)
	if errors.Is(err, dc.NotFound) {
		var above file.Ino
		above, err = f.makeDirs(ctx, pathname.Dir(name))
		if err == nil {
			_, err = f.makeDir(ctx, above, path.Base(name))
		}
		if ignoreExists(err) == nil {
			found, err = f.resolve(ctx, name, true)
		}
	}
	if err != nil || len(found.attrs) == 0 {
		return file.Root, err
	}
	err = cmp.Or(checkVolumeNames(found.names), found.checkRoot(ctx, fuse.W_OK|fuse.X_OK))
	return found.attrs[len(found.attrs)-1].Ino, err
}

func (f Files) makeDir(ctx context.Context, dir file.Ino, name string) (file.Attr, error) {
	if err := f.cfg.Rights.Permit(ctx, file.Access{Ino: dir, Name: name, Want: file.MayWrite}); err != nil {
		return file.Attr{}, err
	}
	a, _, err := f.cfg.Node.Make(ctx, file.Make{Dir: dir, Name: name, Mode: volumeMode, Exclusive: true})
	return a, err
}

func ignoreExists(err error) error {
	if errors.Is(err, dc.Exists) {
		return nil
	}
	return err
}

// FirstBelow returns the first of some volumes that lies in the directory of top, or nil. It looks as the daemon.
func (f Files) FirstBelow(ctx context.Context, top *work.Volume, volumes []*work.Volume) (*work.Volume, error) {
	return f.cfg.Holders.FirstBelow(ctx, top, volumes)
}

// LocateVolumes adds to Above the directories in which each volume lies now. It stops at the first error.
func (f Files) LocateVolumes(ctx context.Context, volumes []*work.Volume) error {
	parents := f.cfg.Node.NewAncestry()
	for _, v := range volumes {
		inodes, err := parents.Path(ctx, file.Ino(v.Ino))
		if err != nil {
			return dc.Wrap(err, "locate", string(v.Path))
		}
		for _, dir := range inodes[1:] {
			v.Above = append(v.Above, uint64(dir))
		}
	}
	return nil
}

// RollingBack tells whether any node is rolling back a volume, a part of it, or a directory above it.
func (f Files) RollingBack(ctx context.Context, v *work.Volume) (bool, error) {
	return f.cfg.Holders.RollingBack(ctx, v)
}

// HeldDisks lists the disks that tasks hold in a tree. top may also be an image.
func (f Files) HeldDisks(ctx context.Context, top file.Ino) ([]*work.Volume, error) {
	return f.cfg.Holders.HeldDisks(ctx, top)
}
