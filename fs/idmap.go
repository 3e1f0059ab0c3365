package fs

import (
	"encoding/binary"
	"iter"
	"slices"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// idMap is the tree of a task in a user namespace (docs/design/containment.md). The kernel checks permissions with the
// host's ids, so they are translated in all that it sends and is sent. Listings need nothing, since the mount does
// without READDIRPLUS.
type idMap struct {
	fuse.RawFileSystem
	ids translator
}

// A translator changes the ids of /dc to the host's in what the kernel is shown, and back in what is taken from it.
type translator interface {
	show(caller fuse.Owner, node uint64, a *fuse.Attr)
	take(node uint64, o *fuse.Owner)
	showACL(name string, list acl, stat func() (fuse.Owner, fuse.Status)) fuse.Status
	takeACL(list acl)
}

// swappedRoot translates for a task whose uid and gid 0 are this id on the host, by exchanging the two.
type swappedRoot uint32

func (r swappedRoot) swap(id uint32) uint32 {
	switch id {
	case 0:
		return uint32(r)
	case uint32(r):
		return 0
	}
	return id
}

func (r swappedRoot) show(_ fuse.Owner, node uint64, a *fuse.Attr) { r.take(node, &a.Owner) }

func (r swappedRoot) take(_ uint64, o *fuse.Owner) { o.Uid, o.Gid = r.swap(o.Uid), r.swap(o.Gid) }

func (r swappedRoot) showACL(_ string, list acl, _ func() (fuse.Owner, fuse.Status)) fuse.Status {
	r.takeACL(list)
	return fuse.OK
}

func (r swappedRoot) takeACL(list acl) {
	for e := range list.entries() {
		if e.tag() == aclUser || e.tag() == aclGroup {
			e.setID(r.swap(e.id()))
		}
	}
}

// An acl is the value of an attribute with an access control list (linux/posix_acl_xattr.h).
type (
	acl      []byte
	aclEntry []byte
)

const aclPrefix = "system.posix_acl_"

// The tags of entries.
const (
	aclUser      = 0x02
	aclFileGroup = 0x04
	aclGroup     = 0x08
	aclMask      = 0x10
	aclOther     = 0x20
)

func (a acl) entries() iter.Seq[aclEntry] {
	const headerBytes, entryBytes = 4, 8
	entries := a[min(headerBytes, len(a)):]
	return slices.Chunk(aclEntry(entries[:len(entries)/entryBytes*entryBytes]), entryBytes)
}

func (e aclEntry) tag() uint16             { return binary.LittleEndian.Uint16(e) }
func (e aclEntry) rights() uint16          { return binary.LittleEndian.Uint16(e[2:]) }
func (e aclEntry) id() uint32              { return binary.LittleEndian.Uint32(e[4:]) }
func (e aclEntry) setRights(rights uint16) { binary.LittleEndian.PutUint16(e[2:], rights) }
func (e aclEntry) setID(id uint32)         { binary.LittleEndian.PutUint32(e[4:], id) }

// owned translates the owner in the answer to a request, and returns st. node is read after the request is served.
func (m *idMap) owned(h *fuse.InHeader, node *uint64, out *fuse.Attr, st fuse.Status) fuse.Status {
	m.ids.show(h.Owner, *node, out)
	return st
}

func (m *idMap) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	return m.owned(h, &out.NodeId, &out.Attr, m.RawFileSystem.Lookup(cancel, h, name, out))
}

func (m *idMap) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	return m.owned(&in.InHeader, &in.NodeId, &out.Attr, m.RawFileSystem.GetAttr(cancel, in, out))
}

func (m *idMap) Statx(cancel <-chan struct{}, in *fuse.StatxIn, out *fuse.StatxOut) fuse.Status {
	st := m.RawFileSystem.Statx(cancel, in, out)
	a := fuse.Attr{Owner: fuse.Owner{Uid: out.Uid, Gid: out.Gid}, Mode: uint32(out.Mode)}
	m.ids.show(in.Owner, in.NodeId, &a)
	out.Uid, out.Gid, out.Mode = a.Uid, a.Gid, uint16(a.Mode)
	return st
}

func (m *idMap) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	m.ids.take(in.NodeId, &in.Owner)
	return m.owned(&in.InHeader, &in.NodeId, &out.Attr, m.RawFileSystem.SetAttr(cancel, in, out))
}

func (m *idMap) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	return m.owned(&in.InHeader, &out.NodeId, &out.Attr, m.RawFileSystem.Mknod(cancel, in, name, out))
}

func (m *idMap) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	return m.owned(&in.InHeader, &out.NodeId, &out.Attr, m.RawFileSystem.Mkdir(cancel, in, name, out))
}

func (m *idMap) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	return m.owned(&in.InHeader, &out.NodeId, &out.Attr, m.RawFileSystem.Link(cancel, in, name, out))
}

func (m *idMap) Symlink(cancel <-chan struct{}, h *fuse.InHeader, target, name string, out *fuse.EntryOut) fuse.Status {
	return m.owned(h, &out.NodeId, &out.Attr, m.RawFileSystem.Symlink(cancel, h, target, name, out))
}

func (m *idMap) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	return m.owned(&in.InHeader, &out.NodeId, &out.Attr, m.RawFileSystem.Create(cancel, in, name, out))
}

func (m *idMap) Tmpfile(cancel <-chan struct{}, in *fuse.CreateIn, out *fuse.CreateOut) fuse.Status {
	return m.owned(&in.InHeader, &out.NodeId, &out.Attr, m.RawFileSystem.Tmpfile(cancel, in, out))
}

func (m *idMap) GetXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string, dst []byte) (uint32, fuse.Status) {
	n, st := m.RawFileSystem.GetXAttr(cancel, h, name, dst)
	if st != fuse.OK || !strings.HasPrefix(name, aclPrefix) {
		return n, st
	}
	return n, m.ids.showACL(name, dst[:min(int(n), len(dst))], func() (fuse.Owner, fuse.Status) {
		var out fuse.AttrOut
		st := m.RawFileSystem.GetAttr(cancel, &fuse.GetAttrIn{InHeader: *h}, &out)
		return out.Owner, st
	})
}

func (m *idMap) SetXAttr(cancel <-chan struct{}, in *fuse.SetXAttrIn, name string, value []byte) fuse.Status {
	if strings.HasPrefix(name, aclPrefix) {
		m.ids.takeACL(value)
	}
	return m.RawFileSystem.SetXAttr(cancel, in, name, value)
}
