package synth

import (
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
)

// ExpiresXattr is the time at which a row of a table expires. Tools set it on every copy of the row, and fail on an
// error, so files that cannot expire ignore it.
const ExpiresXattr = "user.dc.expires"

// xattrs gives the attributes of a node, if it has some and name is of a kind that synthetic files can have. The kernel asks for
// security.* and system.* all the time.
func (s *Server) xattrs(h *fuse.InHeader, name string) (Xattrs, target, fuse.Status) {
	t, st := s.target(h, h.NodeId)
	if st != fuse.OK || strings.HasPrefix(name, "security.") || strings.HasPrefix(name, "system.") {
		return nil, t, st
	}
	x, _ := t.Node.(Xattrs)
	return x, t, fuse.OK
}

// GetXAttr implements fuse.RawFileSystem.
func (s *Server) GetXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string, dst []byte) (uint32, fuse.Status) {
	x, t, st := s.xattrs(h, name)
	if st != fuse.OK {
		return 0, st
	}
	if x == nil {
		return 0, fuse.ENODATA
	}
	ctx, done := s.door.Context(cancel, h, dc.OpTimeout)
	defer done()
	if err := s.may(ctx, "getxattr", t, dc.MayRead); err != nil {
		return 0, s.door.Status(ctx, err)
	}
	value, err := x.Getxattr(ctx, name)
	if err != nil {
		return 0, s.door.Status(ctx, err)
	}
	return reply(dst, value)
}

// ListXAttr implements fuse.RawFileSystem.
func (s *Server) ListXAttr(cancel <-chan struct{}, h *fuse.InHeader, dst []byte) (uint32, fuse.Status) {
	x, _, st := s.xattrs(h, "")
	if st != fuse.OK || x == nil {
		return 0, st
	}
	ctx, done := s.door.Context(cancel, h, dc.OpTimeout)
	defer done()
	names, err := x.Listxattr(ctx)
	if err != nil {
		return 0, s.door.Status(ctx, err)
	}
	var list []byte
	for _, name := range names {
		list = append(append(list, name...), 0)
	}
	return reply(dst, list)
}

// reply copies an attribute's value, or says how much room it needs.
func reply(dst, value []byte) (uint32, fuse.Status) {
	if len(dst) < len(value) {
		return uint32(len(value)), fuse.ERANGE
	}
	return uint32(copy(dst, value)), fuse.OK
}

// SetXAttr implements fuse.RawFileSystem.
func (s *Server) SetXAttr(cancel <-chan struct{}, in *fuse.SetXAttrIn, name string, value []byte) fuse.Status {
	if name == FenceXattr {
		ctx, done := s.door.Context(cancel, &in.InHeader, dc.OpTimeout)
		defer done()
		return s.door.Status(ctx, s.setFence(&in.InHeader, value))
	}
	x, t, st := s.xattrs(&in.InHeader, name)
	if st != fuse.OK {
		return st
	}
	if x == nil && name != ExpiresXattr {
		return fuse.ENOTSUP
	}
	ctx, done := s.door.Context(cancel, &in.InHeader, dc.OpTimeout)
	defer done()
	if err := s.may(ctx, "setxattr", t, dc.MayWrite); err != nil || x == nil {
		return s.door.Status(ctx, err)
	}
	return s.door.Status(ctx, x.Setxattr(ctx, name, value, in.Flags))
}

// RemoveXAttr implements fuse.RawFileSystem.
func (s *Server) RemoveXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	if name == FenceXattr {
		ctx, done := s.door.Context(cancel, h, dc.OpTimeout)
		defer done()
		return s.door.Status(ctx, s.setFence(h, nil))
	}
	x, t, st := s.xattrs(h, name)
	if st != fuse.OK {
		return st
	}
	if x == nil {
		return fuse.ENODATA
	}
	ctx, done := s.door.Context(cancel, h, dc.OpTimeout)
	defer done()
	if err := s.may(ctx, "removexattr", t, dc.MayWrite); err != nil {
		return s.door.Status(ctx, err)
	}
	return s.door.Status(ctx, x.Removexattr(ctx, name))
}
