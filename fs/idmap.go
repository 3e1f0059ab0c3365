package fs

import (
	"encoding/binary"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// idMap is the tree of a task whose uid and gid 0 are rootID on the host (docs/design/containment.md). The kernel
// checks permissions with the host's ids, so the two are exchanged in all that it sends and is sent. Listings need
// nothing, since the mount does without READDIRPLUS.
type idMap struct {
	fuse.RawFileSystem
	rootID uint32
}

func (m *idMap) swap(ids ...*uint32) {
	for _, id := range ids {
		switch *id {
		case 0:
			*id = m.rootID
		case m.rootID:
			*id = 0
		}
	}
}

// owned translates the owner in the answer to a request, and returns st.
func (m *idMap) owned(out *fuse.Attr, st fuse.Status) fuse.Status {
	m.swap(&out.Uid, &out.Gid)
	return st
}

// swapACL translates the named users and groups if the attribute is an access control list (linux/posix_acl_xattr.h).
func (m *idMap) swapACL(name string, value []byte) {
	const headerBytes, entryBytes, namedUser, namedGroup = 4, 8, 0x02, 0x08
	if !strings.HasPrefix(name, "system.posix_acl_") {
		return
	}
	for at := headerBytes; at+entryBytes <= len(value); at += entryBytes {
		if tag := binary.LittleEndian.Uint16(value[at:]); tag == namedUser || tag == namedGroup {
			id := binary.LittleEndian.Uint32(value[at+4:])
			m.swap(&id)
			binary.LittleEndian.PutUint32(value[at+4:], id)
		}
	}
}

func (m *idMap) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	return m.owned(&out.Attr, m.RawFileSystem.Lookup(cancel, h, name, out))
}

func (m *idMap) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	return m.owned(&out.Attr, m.RawFileSystem.GetAttr(cancel, in, out))
}

func (m *idMap) Statx(cancel <-chan struct{}, in *fuse.StatxIn, out *fuse.StatxOut) fuse.Status {
	st := m.RawFileSystem.Statx(cancel, in, out)
	m.swap(&out.Uid, &out.Gid)
	return st
}

func (m *idMap) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	m.swap(&in.Owner.Uid, &in.Owner.Gid)
	return m.owned(&out.Attr, m.RawFileSystem.SetAttr(cancel, in, out))
}

func (m *idMap) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	return m.owned(&out.Attr, m.RawFileSystem.Mknod(cancel, in, name, out))
}

func (m *idMap) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	return m.owned(&out.Attr, m.RawFileSystem.Mkdir(cancel, in, name, out))
}

func (m *idMap) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	return m.owned(&out.Attr, m.RawFileSystem.Link(cancel, in, name, out))
}

func (m *idMap) Symlink(cancel <-chan struct{}, h *fuse.InHeader, target, name string, out *fuse.EntryOut) fuse.Status {
	return m.owned(&out.Attr, m.RawFileSystem.Symlink(cancel, h, target, name, out))
}

func (m *idMap) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	return m.owned(&out.Attr, m.RawFileSystem.Create(cancel, in, name, out))
}

func (m *idMap) Tmpfile(cancel <-chan struct{}, in *fuse.CreateIn, out *fuse.CreateOut) fuse.Status {
	return m.owned(&out.Attr, m.RawFileSystem.Tmpfile(cancel, in, out))
}

func (m *idMap) GetXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string, dst []byte) (uint32, fuse.Status) {
	n, st := m.RawFileSystem.GetXAttr(cancel, h, name, dst)
	if st == fuse.OK {
		m.swapACL(name, dst[:min(int(n), len(dst))])
	}
	return n, st
}

func (m *idMap) SetXAttr(cancel <-chan struct{}, in *fuse.SetXAttrIn, name string, value []byte) fuse.Status {
	m.swapACL(name, value)
	return m.RawFileSystem.SetXAttr(cancel, in, name, value)
}
