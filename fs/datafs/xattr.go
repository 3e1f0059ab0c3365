package datafs

import (
	"context"
	"strconv"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/fuseattr"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	capabilities = "security.capability"
	// versionXattr changes with a file's published content, whatever is done to its mtime. It is not listed.
	versionXattr = "system.dc.version"
)

// unasked answers what need not be asked: the namespaces that are not kept, and what the kernel asks while it checks permissions, of a file that has
// none of it: under a lease, or as was found within the same call.
func (f *FS) unasked(h *fuse.InHeader, name string) (fuse.Status, bool) {
	acl := strings.HasPrefix(name, fuseattr.ACLPrefix)
	if !acl && strings.HasPrefix(name, "system.") {
		return fuse.Status(unix.EOPNOTSUPP), true
	}
	if !acl && !strings.HasPrefix(name, "security.") {
		return fuse.OK, false
	}
	var noACL, noXattr bool
	if !f.keeps.Load() { // else the thread may have had calls that nobody heard of
		noACL, noXattr = f.req.Plain(h.Pid, file.Ino(h.NodeId))
	}
	if a, left := f.cfg.Service.Leased(file.Ino(h.NodeId)); left > 0 {
		noACL, noXattr = !a.ACL, !a.Xattrs
	} else if n := f.open(file.Ino(h.NodeId)); n != nil && n.cutOff.Load() && f.pages.Is(h.Pid) { // see statDropped
		noACL = !n.attr().ACL
	}
	return fuse.ENODATA, acl && noACL || !acl && noXattr
}

// GetXAttr implements fuse.RawFileSystem.
func (f *FS) GetXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string, dst []byte) (uint32, fuse.Status) {
	if name == versionXattr {
		a, st := f.stat(cancel, &fuse.GetAttrIn{InHeader: *h})
		if st != fuse.OK {
			return 0, st
		}
		return fuseattr.Fit(dst, strconv.AppendUint(nil, a.Version, 10))
	}
	if st, ok := f.unasked(h, name); ok {
		return 0, st
	}
	ctx, stop, err := f.req.Begin(cancel, h)
	defer stop()
	var v []byte
	if err == nil {
		v, err = f.cfg.Service.Xattr(ctx, file.Ino(h.NodeId), name)
	}
	if file.Ino(h.NodeId) == file.Root && dc.KindOf(err) == dc.Denied && describesAccess(name) {
		v, err = f.xattrOfRoot(ctx, name)
		if f.cfg.Worker && dc.KindOf(err) == dc.Denied { // nobody uses this node
			return 0, fuse.ENODATA
		}
	}
	if err != nil {
		return 0, f.req.Status(ctx, err)
	}
	return fuseattr.Fit(dst, v)
}

// ListXAttr implements fuse.RawFileSystem.
func (f *FS) ListXAttr(cancel <-chan struct{}, h *fuse.InHeader, dst []byte) (uint32, fuse.Status) {
	ctx, stop, err := f.req.Begin(cancel, h)
	defer stop()
	if err != nil {
		return 0, f.req.Status(ctx, err)
	}
	names, err := f.cfg.Service.Xattrs(ctx, file.Ino(h.NodeId))
	if err != nil {
		return 0, f.req.Status(ctx, err)
	}
	return fuseattr.FitNames(dst, names)
}

// SetXAttr implements fuse.RawFileSystem.
func (f *FS) SetXAttr(cancel <-chan struct{}, in *fuse.SetXAttrIn, name string, value []byte) fuse.Status {
	ctx, stop, err := f.req.Begin(cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	if name == synth.FenceXattr {
		return f.req.Status(ctx, f.setFence(&in.InHeader, value))
	}
	if err := f.keepOrder(ctx, nil); err != nil {
		return f.req.Status(ctx, err)
	}
	if name == imageOwnerXattr {
		return f.req.Status(ctx, f.setImageOwner(ctx, file.Ino(in.NodeId), string(value)))
	}
	if name == capabilities {
		return f.req.Status(ctx, f.setCapabilities(ctx, file.Ino(in.NodeId), value, in.Flags))
	}
	return f.req.Status(ctx, f.cfg.Service.SetXattr(ctx, file.Ino(in.NodeId), name, value, in.Flags))
}

// RemoveXAttr implements fuse.RawFileSystem.
func (f *FS) RemoveXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	ctx, stop, err := f.req.Begin(cancel, h)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	if name == synth.FenceXattr {
		return f.req.Status(ctx, f.setFence(h, nil))
	}
	if err := f.keepOrder(ctx, nil); err != nil {
		return f.req.Status(ctx, err)
	}
	if name == capabilities { // who may is the kernel's to say, as on a disk: it removes them in the name of whoever writes to the file or calls chown(2)
		return f.req.Status(ctx, f.removeCapabilities(ctx, file.Ino(h.NodeId)))
	}
	return f.req.Status(ctx, f.cfg.Service.RemoveXattr(ctx, file.Ino(h.NodeId), name))
}

// imageOwnerXattr takes UID:GID, and records them for a file from outside an image. It can only be set.
const imageOwnerXattr = "system.dc.image-owner"

func (f *FS) setImageOwner(ctx context.Context, ino file.Ino, value string) error {
	const op = "setxattr"
	if f.door.Guest().HasRange() { // the kernel has not checked that this user of the image may chown
		return dc.Errorf(dc.NotOwner, op, imageOwnerXattr, "in an image, use chown")
	}
	user, group, both := strings.Cut(value, ":")
	uid, isUID := fuseattr.ParseRecordedID(user)
	gid, isGID := fuseattr.ParseRecordedID(group)
	if !both || !isUID || !isGID {
		return dc.Errorf(dc.Invalid, op, imageOwnerXattr, "%.40q is not UID:GID", value)
	}
	if err := f.cfg.Formats.Check(dc.Format013); err != nil {
		return err
	}
	a, err := f.cfg.Service.SetAttr(ctx, ino, file.SetAttr{ImageUID: &uid, ImageGID: &gid})
	if err == nil {
		f.changed(ctx, a)
	}
	return err
}
