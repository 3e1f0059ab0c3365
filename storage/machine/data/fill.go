package data

import (
	"bytes"
	"cmp"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
)

// FillCommand converts f, which may be nil.
func FillCommand(f *file.Fill) *command.DataFill {
	if f == nil {
		return nil
	}
	return &command.DataFill{Data: f.Data, Mtime: f.Mtime, XattrName: f.XattrName, XattrValue: f.XattrValue}
}

// checkFill refuses what the owner of a new file could not write to it inline, or set as a user attribute.
func checkFill(op string, c *command.DataMake) error {
	f, name := c.Fill, string(c.Name)
	key, isUsers := bytes.CutPrefix(f.GetXattrName(), []byte("user."))
	switch {
	case f == nil:
	case c.Mode&^0o777 != file.Regular || c.Nameless || !c.Exclusive:
		return dc.Errorf(dc.Invalid, op, name,
			"only a new regular file without set-id bits can be created with content")
	case file.Ino(c.Parent) == file.Root && name == file.JobsDir: // no lookup of the mount has refused it
		return dc.Errorf(dc.NotOwner, op, name, "the name is reserved for the output of jobs")
	case len(f.Data) > dc.InlineFileBytes:
		return dc.Errorf(dc.TooLarge, op, name, "%d bytes of content exceed the limit of %d (InlineFileBytes)",
			len(f.Data), dc.InlineFileBytes)
	case len(f.XattrName) > 0 && (!isUsers || len(key) == 0):
		return dc.Errorf(dc.Invalid, op, name, "the attribute must be called user.NAME")
	case len(f.XattrName) > dc.MaxNameBytes || len(f.XattrValue) > file.MaxXattrBytes:
		return dc.Errorf(dc.Range, op, name,
			"the attribute exceeds the limit of %d bytes for its name or %d for its value",
			dc.MaxNameBytes, file.MaxXattrBytes)
	}
	return nil
}

// fill gives a new inode what checkFill has accepted. Its version stays the first. The caller stores in.
func (o *operation) fill(in *command.DataInode, f *command.DataFill) {
	if f == nil {
		return
	}
	o.setInline(in, 0, f.Data)
	in.Size, in.Mtime = int64(len(f.Data)), cmp.Or(f.Mtime, in.Mtime)
	if len(f.XattrName) > 0 {
		o.tx.Set(xattrKey(inoOf(in), f.XattrName), f.XattrValue)
		in.XattrBytes += uint32(len(f.XattrName) + 1)
	}
}
