package data

import (
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
)

// This file has the rules for the images of disks, whose bytes a kernel mounts (docs/design/disk-images.md).

// DiskOfCopy returns the mark that a complete copy of in gets, or nil. An unfinished clone lacks extents, and so may a
// file without a name, which is purged in steps.
func DiskOfCopy(in *command.DataInode) *command.DataDisk {
	if in.Disk == nil || in.Cloning != nil || in.Nlink == 0 {
		return nil
	}
	return &command.DataDisk{New: in.Disk.New, Untrusted: in.Disk.Untrusted}
}

// mayMakeDisk keeps a service from starting on an empty disk beside the files that it had before.
func (o *operation) mayMakeDisk(op string, dir *command.DataInode, c *command.DataMake) error {
	if c.Mode&file.TypeMask != file.Regular || c.Fill != nil || len(c.Target) > 0 || c.Nameless {
		return dc.Errorf(dc.Invalid, op, string(c.Name), "the image of a new disk is an empty regular file")
	}
	if !empty(o.tx, inoOf(dir)) {
		return dc.Errorf(dc.NotEmpty, op, string(c.Name), "the directory has other files, which a new disk would "+
			"not contain; make a disk of them with `dcctl volume import`, or choose an empty directory")
	}
	return nil
}

// checkDiskWriter lets only the holder commit to an image. w is nil for an ordinary commit.
func (o *operation) checkDiskWriter(op string, in *command.DataInode, w *command.DataDiskWriter) error {
	switch d := in.Disk; {
	case d == nil && w == nil:
	case d == nil:
		return notDisk(op, in)
	case w.GetToken() == 0 || o.holds != nil: // no leader has verified the writer of a change in a batch
		return file.RefuseDiskWrite(op, inoOf(in))
	case w.Token != d.Token:
		return dc.Errorf(dc.Stale, op, inoOf(in).String(),
			"the disk has been taken from this node: the write came under token %d, but the disk is at %d",
			w.Token, d.Token)
	case d.Node == 0 || w.Node != d.Node || w.Worker && !d.Untrusted:
		return file.RefuseDiskWrite(op, inoOf(in))
	}
	return nil
}

func notDisk(op string, in *command.DataInode) error {
	return dc.Errorf(dc.NotOwner, op, inoOf(in).String(), "it is not the image of a disk")
}

// changeDisk replaces the mark of a file. The leader has checked the caller.
func (o *operation) changeDisk(c *command.DataDiskChange) (*command.DataResult, error) {
	const op = "disk"
	in, err := o.writable(op, file.Ino(c.Ino))
	switch {
	case err != nil:
		return nil, err
	case in.Nlink == 0:
		return nil, stale(op, inoOf(in))
	case in.Nlink > 1:
		return nil, dc.Errorf(dc.Invalid, op, inoOf(in).String(), "it has %d names, and an image has one", in.Nlink)
	case in.Cloning != nil:
		return nil, dc.Errorf(dc.Invalid, op, inoOf(in).String(), "it is an unfinished clone; remove it")
	}
	next := &command.DataDisk{New: in.Disk.GetNew(), Token: in.Disk.GetToken() + 1}
	switch c.Step {
	case command.DataDiskChange_STEP_ATTACH:
		if err := mayAttach(in, c); err != nil {
			return nil, err
		}
		next.Node, next.Untrusted = c.Node, c.Untrusted
	case command.DataDiskChange_STEP_TRUST:
	case command.DataDiskChange_STEP_RESTORE:
		if in.Disk != nil {
			return nil, dc.Errorf(dc.Exists, op, inoOf(in).String(), "it is the image of a disk already")
		}
		next.New, next.Untrusted = c.New, c.Untrusted
	default:
		return nil, dc.Errorf(dc.Invalid, op, inoOf(in).String(), "unknown step %d", c.Step)
	}
	if in.Disk == nil { // a node keeps the attributes of the highest version, and must not go back to unmarked ones
		o.nextVersion(in)
	}
	in.Disk, in.Ctime = next, o.now
	o.changes.modified(file.ChangeAttrib, in)
	o.put(in)
	return answer(in), nil
}

func mayAttach(in *command.DataInode, c *command.DataDiskChange) error {
	const op = "attach"
	switch d := in.Disk; {
	case d == nil:
		return notDisk(op, in)
	case d.Token != c.Was:
		return dc.Errorf(dc.Conflict, op, inoOf(in).String(), "the disk's token is %d by now, not %d", d.Token, c.Was)
	case d.Untrusted && !c.Untrusted:
		return dc.Errorf(dc.Denied, op, inoOf(in).String(), "a worker has held the disk, so a full member mounts it "+
			"only after an administrator has run `echo trust-disk > SOURCE/.dc/ctl`")
	}
	return nil
}
