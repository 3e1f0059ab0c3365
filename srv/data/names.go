package data

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// Lookup finds what a name in a directory names.
func (s *Service) Lookup(ctx context.Context, q *dcpb.DataLookupRequest) (*dcpb.DataAttrReply, error) {
	out := &dcpb.DataAttrReply{}
	var err error
	out.Grant, err = s.viewOf(ctx, "lookup", q.Header, q.Parent, func(rd storage.Reader, who *command.DataCaller, l *look) error {
		in, err := data.Lookup(rd, who, file.Ino(q.Parent), q.Name)
		if err == nil {
			in = l.shown(in)
			l.tells(in)
			out.Attr = attr(in)
		}
		if l.conn != nil && dc.KindOf(err) == dc.NotFound && data.IsDir(rd, file.Ino(q.Parent)) {
			out.Absent, err = true, nil
		}
		return err
	})
	return out, err
}

// Stat reads the attributes of an inode and checks access to it if asked to.
func (s *Service) Stat(ctx context.Context, q *dcpb.DataStatRequest) (*dcpb.DataAttrReply, error) {
	out := &dcpb.DataAttrReply{}
	var err error
	out.Grant, err = s.viewOf(ctx, "stat", q.Header, q.Ino, func(rd storage.Reader, who *command.DataCaller, _ *look) error {
		if q.Access != 0 {
			if err := data.Access(rd, who, file.Ino(q.Ino), q.Access); err != nil {
				return err
			}
		}
		in, err := data.Inode(rd, file.Ino(q.Ino))
		if err == nil {
			out.Attr = attr(in)
		}
		return err
	})
	return out, err
}

// List reads a page of a directory.
func (s *Service) List(ctx context.Context, q *dcpb.DataListRequest) (*dcpb.DataListReply, error) {
	out := &dcpb.DataListReply{}
	var err error
	out.Grant, err = s.viewOf(ctx, "readdir", q.Header, q.Ino, func(rd storage.Reader, _ *command.DataCaller, l *look) error {
		entries, err := data.List(rd, file.Ino(q.Ino), q.After, min(int(q.Limit), dc.MaxScanPage))
		for _, e := range entries {
			e.Inode = l.shown(e.Inode)
			l.tells(e.Inode)
			out.Entries = append(out.Entries, &dcpb.DataEntry{Name: e.Name, Attr: attr(e.Inode)})
		}
		return err
	})
	return out, err
}

// Readlink reads the target of a symbolic link.
func (s *Service) Readlink(ctx context.Context, q *dcpb.DataStatRequest) (*dcpb.DataReadlinkReply, error) {
	out := &dcpb.DataReadlinkReply{}
	var err error
	out.Grant, err = s.viewOf(ctx, "readlink", q.Header, q.Ino, func(rd storage.Reader, _ *command.DataCaller, _ *look) error {
		in, err := data.Inode(rd, file.Ino(q.Ino))
		if err != nil {
			return err
		}
		if in.Mode&file.TypeMask != file.Symlink {
			return dc.Errorf(dc.Invalid, "readlink", file.Ino(q.Ino).String(), "not a symbolic link")
		}
		out.Target = in.Target
		return nil
	})
	return out, err
}

// GetXattr reads an extended attribute.
func (s *Service) GetXattr(ctx context.Context, q *dcpb.DataXattrRequest) (out *dcpb.DataXattrReply, err error) {
	_, err = s.viewOf(ctx, "getxattr", q.Header, q.Ino, func(rd storage.Reader, who *command.DataCaller, _ *look) error {
		v, err := data.Xattr(rd, who, file.Ino(q.Ino), q.Name)
		out = &dcpb.DataXattrReply{Value: v}
		return err
	})
	return out, err
}

// ListXattr lists the names of extended attributes.
func (s *Service) ListXattr(ctx context.Context, q *dcpb.DataStatRequest) (out *dcpb.DataListXattrReply, err error) {
	_, err = s.viewOf(ctx, "listxattr", q.Header, q.Ino, func(rd storage.Reader, who *command.DataCaller, _ *look) error {
		names, err := data.Xattrs(rd, who, file.Ino(q.Ino))
		out = &dcpb.DataListXattrReply{Names: names}
		return err
	})
	return out, err
}

// Space tells what the files of a group take, and what it knows of the others.
func (s *Service) Space(ctx context.Context, q *dcpb.DataSpaceRequest) (out *dcpb.DataSpaceReply, err error) {
	_, err = s.view(ctx, "statfs", q.Header, func(rd storage.Reader, _ *command.DataCaller, _ *look) error {
		inodes, used := data.Usage(rd)
		out = &dcpb.DataSpaceReply{Used: used, Inodes: inodes, PlannerOff: data.PlannerOff(rd)}
		tellShare(rd, q.Slots, out)
		s.tellTrashUse(rd, out)
		s.tellLoad(q.Header, out)
		out.EmptyingTrash = q.WantRoom && s.wantRoom(dc.GroupID(q.Header.GetGroup()), rd)
		return nil
	})
	return out, err
}

// Make creates a file of any type.
func (s *Service) Make(ctx context.Context, q *dcpb.DataMakeRequest) (*dcpb.DataAttrReply, error) {
	if q.Fill != nil || q.ImageUid != 0 || q.ImageGid != 0 {
		if err := s.cfg.Formats.Check(dc.Format013); err != nil {
			return nil, err
		}
	}
	if q.Disk {
		if err := s.checkDiskMaker(q.Header); err != nil {
			return nil, err
		}
	}
	var fill *command.DataFill
	if f := q.Fill; f != nil {
		fill = &command.DataFill{Data: f.Data, Mtime: f.Mtime, XattrName: f.XattrName, XattrValue: f.XattrValue}
	}
	open := s.openFiles(dc.GroupID(q.Header.GetGroup()))
	if q.Nameless {
		if q.Session == 0 {
			return nil, dc.Errorf(dc.Invalid, "create", "", "a file without a name must be open")
		}
		open.making(1) // until its inode is known, and noted as open, no file without a name is purged
		defer open.making(-1)
	}
	out, err := s.change(ctx, "create", q.Header, q.Now, &command.DataCommand{Op: &command.DataCommand_Make{Make: &command.DataMake{
		Parent: q.Parent, Name: q.Name, Mode: q.Mode, Rdev: q.Rdev, Target: q.Target, Exclusive: q.Exclusive,
		FullMode: q.FullMode, Nameless: q.Nameless, Linkable: q.Linkable, Fill: fill,
		ImageUid: q.ImageUid, ImageGid: q.ImageGid, Disk: q.Disk,
		Whiteout: q.Mode&file.TypeMask == file.CharDev && q.Rdev == 0 && s.cfg.Formats.Check(dc.Format012) == nil,
	}}})
	if err == nil && q.Session != 0 {
		open.opened(q.Session, q.Opened, file.Ino(out.Attr.Ino))
		s.claimNew(ctx, q, out)
	}
	return out, err
}

// Link gives a file another name.
func (s *Service) Link(ctx context.Context, q *dcpb.DataLinkRequest) (*dcpb.DataAttrReply, error) {
	return s.change(ctx, "link", q.Header, q.Now, &command.DataCommand{Op: &command.DataCommand_Link{Link: &command.DataLink{
		Ino: q.Ino, Parent: q.Parent, Name: q.Name,
	}}})
}

// Unlink removes a name, or an empty directory.
func (s *Service) Unlink(ctx context.Context, q *dcpb.DataUnlinkRequest) (*dcpb.DataAttrReply, error) {
	return s.change(ctx, "unlink", q.Header, q.Now, &command.DataCommand{Op: &command.DataCommand_Unlink{Unlink: &command.DataUnlink{
		Parent: q.Parent, Name: q.Name, Dir: q.Dir,
	}}, Discard: data.DiscardCommand(q.Discard.Discard())})
}

// RemoveTree removes a name; what is below it is left to [Service.prune].
func (s *Service) RemoveTree(ctx context.Context, q *dcpb.DataUnlinkRequest) (*dcpb.DataAttrReply, error) {
	op := &command.DataCommand_Unlink{Unlink: &command.DataUnlink{Parent: q.Parent, Name: q.Name, Tree: true}}
	c := &command.DataCommand{Op: op, Discard: data.DiscardCommand(q.Discard.Discard())}
	out, err := s.change(ctx, "remove-tree", q.Header, q.Now, c)
	if top := out.GetAttr(); top.GetMode()&file.TypeMask == file.Dir && top.Nlink > 0 && top.Parent != 0 { // in a trash
		s.leases(dc.GroupID(q.Header.GetGroup())).AnnounceMove(file.Ino(top.Ino), nil)
	}
	return out, err
}

// Rename moves a name.
func (s *Service) Rename(ctx context.Context, q *dcpb.DataRenameRequest) (*dcpb.DataAttrReply, error) {
	whiteout := q.Flags&data.RenameWhiteout != 0
	if err := s.cfg.Formats.Check(dc.Format012); whiteout && err != nil {
		// EINVAL is what renameat2(2) gives for a flag that the filesystem does not support.
		return nil, dc.Errorf(dc.Invalid, "rename", string(q.Name), "RENAME_WHITEOUT is not available yet: %v", err)
	}
	out, err := s.change(ctx, "rename", q.Header, q.Now, &command.DataCommand{Op: &command.DataCommand_Rename{Rename: &command.DataRename{
		Parent: q.Parent, Name: q.Name, NewParent: q.NewParent, NewName: q.NewName,
		Flags: q.Flags &^ data.RenameWhiteout, Whiteout: whiteout,
	}}, Discard: data.DiscardCommand(q.Discard.Discard())})
	if err == nil {
		s.announceMoves(q, out.Attr)
	}
	return out, err
}

// SetXattr sets an extended attribute.
func (s *Service) SetXattr(ctx context.Context, q *dcpb.DataSetXattrRequest) (*dcpb.DataAttrReply, error) {
	return s.change(ctx, "setxattr", q.Header, q.Header.GetIssuedMs()*1e6, &command.DataCommand{Op: &command.DataCommand_SetXattr{SetXattr: &command.DataSetXattr{
		Ino: q.Ino, Name: q.Name, Value: q.Value, Flags: q.Flags,
	}}})
}

// RemoveXattr removes an extended attribute.
func (s *Service) RemoveXattr(ctx context.Context, q *dcpb.DataXattrRequest) (*dcpb.DataAttrReply, error) {
	return s.change(ctx, "removexattr", q.Header, q.Header.GetIssuedMs()*1e6, &command.DataCommand{Op: &command.DataCommand_RemoveXattr{RemoveXattr: &command.DataRemoveXattr{
		Ino: q.Ino, Name: q.Name,
	}}})
}
