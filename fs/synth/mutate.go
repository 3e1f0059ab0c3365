package synth

import (
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
)

// change runs a mutation of the directory that h names, after what every one of them checks.
func (s *Server) change(
	cancel <-chan struct{}, h *fuse.InHeader, op, name string, fn func(ctx context.Context, d Dir, at target) error,
) fuse.Status {
	d, at, st := s.dir(h, h.NodeId)
	if st != fuse.OK {
		return st
	}
	ctx, done := s.door.Context(cancel, h, dc.OpTimeout)
	defer done()
	if err := fits(ctx, d, name); err != nil {
		return s.door.Status(ctx, err)
	}
	if err := s.mayChange(ctx, op, at, name); err != nil {
		return s.door.Status(ctx, err)
	}
	return s.door.Status(ctx, fn(ctx, d, at))
}

// cannot is the error of a directory that lacks an operation.
func cannot(ctx context.Context, op string, d Dir, name, why string) error {
	return dc.Errorf(dc.NotOwner, op, pathIn(ctx, d, name), "%s%s", why, advice(op, d))
}

// Mkdir implements fuse.RawFileSystem.
func (s *Server) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	st := fuse.OK
	failed := s.change(cancel, &in.InHeader, "mkdir", name, func(ctx context.Context, d Dir, at target) error {
		n, err := mkdir(ctx, d, name, in.Mode&0o7777, in.Umask&0o777)
		if err == nil {
			st = s.entry(ctx, &in.InHeader, n, at.child(name), out)
		}
		return err
	})
	if failed != fuse.OK {
		return failed
	}
	return st
}

func mkdir(ctx context.Context, d Dir, name string, mode, umask uint32) (Node, error) {
	switch m := d.(type) {
	case UmaskMkdirer:
		return m.MkdirUmask(ctx, name, mode, umask)
	case Mkdirer:
		return m.Mkdir(ctx, name, mode&^umask)
	}
	return nil, cannot(ctx, "mkdir", d, name, "directories cannot be created here")
}

// Unlink implements fuse.RawFileSystem.
func (s *Server) Unlink(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return s.change(cancel, h, "unlink", name, func(ctx context.Context, d Dir, _ target) error {
		u, ok := d.(Unlinker)
		if !ok {
			return cannot(ctx, "unlink", d, name, "files cannot be removed here")
		}
		return u.Unlink(ctx, name)
	})
}

// Rmdir implements fuse.RawFileSystem.
func (s *Server) Rmdir(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return s.change(cancel, h, "rmdir", name, func(ctx context.Context, d Dir, _ target) error {
		r, ok := d.(Rmdirer)
		if !ok {
			return cannot(ctx, "rmdir", d, name, "directories cannot be removed here")
		}
		inside := func(c *creation) bool { return c.dirName == name }
		if err := s.awaitCreations(ctx, inside); err != nil {
			return err
		}
		return r.Rmdir(ctx, name)
	})
}

// Rename implements fuse.RawFileSystem. Between rooms it is EXDEV, upon which mv(1) copies and removes.
func (s *Server) Rename(cancel <-chan struct{}, in *fuse.RenameIn, name, newName string) fuse.Status {
	to, toAt, st := s.dir(&in.InHeader, in.Newdir)
	if st != fuse.OK {
		return st
	}
	from, _, st := s.dir(&in.InHeader, in.NodeId)
	if st != fuse.OK {
		return st
	}
	if room(from.Key()) != room(to.Key()) {
		return fuse.EXDEV
	}
	return s.change(cancel, &in.InHeader, "rename", name, func(ctx context.Context, d Dir, at target) error {
		if err := fits(ctx, to, newName); err != nil {
			return err
		}
		if err := s.mayRename(ctx, at, name, toAt, newName); err != nil {
			return err
		}
		r, ok := d.(Renamer)
		if !ok {
			return cannot(ctx, "rename", d, name, "files cannot be renamed here")
		}
		return r.Rename(ctx, name, to, newName, in.Flags)
	})
}

// Symlink implements fuse.RawFileSystem. Neither links nor unnamed files can be made among synthetic files.
func (s *Server) Symlink(cancel <-chan struct{}, h *fuse.InHeader, _, name string, _ *fuse.EntryOut) fuse.Status {
	return s.refuseLink(cancel, h, "symlink", name)
}

// Link implements fuse.RawFileSystem.
func (s *Server) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, _ *fuse.EntryOut) fuse.Status {
	return s.refuseLink(cancel, &in.InHeader, "link", name)
}

func (s *Server) refuseLink(cancel <-chan struct{}, h *fuse.InHeader, op, name string) fuse.Status {
	d, _, st := s.dir(h, h.NodeId)
	if st != fuse.OK {
		return st
	}
	ctx, done := s.door.Context(cancel, h, dc.OpTimeout)
	defer done()
	return s.door.Status(ctx, cannot(ctx, op, d, name, "links can be made only in /dc/data; copy the file instead"))
}

// Tmpfile implements fuse.RawFileSystem.
func (s *Server) Tmpfile(<-chan struct{}, *fuse.CreateIn, *fuse.CreateOut) fuse.Status {
	return fuse.ENOTSUP
}
