package synth

import (
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// A Mknoder makes empty regular files without opening them. GNU tar creates a file that has extended attributes so.
type Mknoder interface {
	// Mknod returns dc.Exists if the name is taken.
	Mknod(ctx context.Context, name string, mode uint32) (Node, error)
}

// Mknod implements fuse.RawFileSystem, with the checks of a creation for writing. There are no special files.
func (s *Server) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	d, _, st := s.dir(&in.InHeader, in.NodeId)
	if st != fuse.OK {
		return st
	}
	m, ok := d.(Mknoder)
	if !ok || in.Mode&unix.S_IFMT != unix.S_IFREG {
		return fuse.EPERM
	}
	failed := s.change(cancel, &in.InHeader, "create", name, func(ctx context.Context, _ Dir, at target) error {
		if _, err := s.mayOpen(ctx, target{place: at.child(name)}, unix.O_WRONLY); err != nil {
			return err
		}
		n, err := m.Mknod(ctx, name, in.Mode&0o7777)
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
