package dcpb

import (
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// FileAttr returns the attributes that a carries. a may be nil.
func (a *DataAttr) FileAttr() file.Attr {
	return file.Attr{
		Ino: file.Ino(a.GetIno()), Mode: a.GetMode(), Nlink: a.GetNlink(), UID: a.GetUid(), GID: a.GetGid(), Rdev: a.GetRdev(),
		Layout: file.Layout(a.GetLayout()),
		Size:   a.GetSize(), Allocated: a.GetAllocated(), Atime: a.GetAtime(), Mtime: a.GetMtime(), Ctime: a.GetCtime(), Btime: a.GetBtime(),
		Reductions: a.GetReductions(), Disk: a.fileDisk(),

		Trash: file.Ino(a.GetTrash()), IsTrash: a.GetIsTrash(), Quotas: file.NewQuotas(a.GetQuotas()),
		Parent: file.Ino(a.GetParent()), Version: a.GetVersion(), ACL: a.GetAcl(), Xattrs: a.GetXattrs(),
		Settings: a.GetSettings().Settings(), Image: file.ImageOwner{UID: a.GetImageUid(), GID: a.GetImageGid()},
	}
}

func (a *DataAttr) fileDisk() file.Disk {
	d := a.GetDisk()
	if d == nil {
		return file.Disk{}
	}
	return file.Disk{Image: true, New: d.New, Untrusted: d.Untrusted, Node: dc.NodeID(d.Node), Token: d.Token}
}
