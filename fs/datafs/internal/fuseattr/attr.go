package fuseattr

import (
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
	"missingos/srv/dc/file"
)

// BlockBytes is st_blksize. A larger one would become the kernel's block size for its cache.
const BlockBytes = 4096

// Fill gives a the form that the kernel of a task takes, or with a nil g that of the node's own mount.
func Fill(g *synth.Guest, out *fuse.Attr, a *file.Attr) {
	*out = fuse.Attr{
		Ino: uint64(a.Ino), Size: uint64(a.Size), Blocks: uint64(a.Allocated+511) / 512, Mode: a.Mode, Nlink: a.Nlink,
		Owner: fuse.Owner{Uid: a.UID, Gid: a.GID}, Rdev: a.Rdev, Blksize: BlockBytes,
	}
	if a.IsDir() {
		out.Size, out.Blocks = BlockBytes, BlockBytes/512
	}
	out.Atime, out.Atimensec = splitTime(a.Atime)
	out.Mtime, out.Mtimensec = splitTime(a.Mtime)
	out.Ctime, out.Ctimensec = splitTime(a.Ctime)
	showImageOwner(g, out, a)
}

// FillEntry answers a request that found or made a. It promises nothing: the times to live are 0.
func FillEntry(g *synth.Guest, out *fuse.EntryOut, a file.Attr) {
	*out = fuse.EntryOut{NodeId: uint64(a.Ino), Generation: 1}
	Fill(g, &out.Attr, &a)
}

// Change gives what a request asks to be set.
func Change(g *synth.Guest, in *fuse.SetAttrIn) file.SetAttr {
	var set file.SetAttr
	if m, ok := in.GetMode(); ok {
		set.Mode = &m
	}
	if u, ok := in.GetUID(); ok {
		set.UID = &u
	}
	if g, ok := in.GetGID(); ok {
		set.GID = &g
	}
	if s, ok := in.GetSize(); ok {
		size := int64(s)
		set.Size = &size
		_, set.Open = in.GetFh()
	}
	now := time.Now().UnixNano()
	given := false
	when := func(valid, isNow uint32, sec uint64, nsec uint32) *int64 {
		switch {
		case in.Valid&valid == 0:
			return nil
		case in.Valid&isNow != 0:
			return &now
		}
		given = true
		t := joinTime(sec, nsec)
		return &t
	}
	set.Atime = when(fuse.FATTR_ATIME, fuse.FATTR_ATIME_NOW, in.Atime, in.Atimensec)
	set.Mtime = when(fuse.FATTR_MTIME, fuse.FATTR_MTIME_NOW, in.Mtime, in.Mtimensec)
	set.Now = !given
	return chownInImage(g, set)
}
