package data

import (
	"bytes"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// An Export writes the rows that extract.go reads, for a backup of one tree, as if one group had them all. They are in
// key order if Extents, Entry, Inode and Xattrs are called in this order, each for all inodes in ascending order. The
// function may keep its arguments.
type Export func(key, value []byte) error

// Extents writes the extents of a file, with the ids that rename gives their blocks.
func (put Export) Extents(rd storage.Reader, ino file.Ino, rename func(file.BlockID) file.BlockID) error {
	for k, v := range rd.Scan(prefix(inoKey(kindExtent, ino, 0))) {
		e := &command.DataExtent{}
		decode("extent", v, e)
		if len(e.Inline) == 0 {
			id, err := file.ParseBlockID(e.Block)
			if err != nil {
				return err
			}
			e.Block = rename(id).Bytes()
		}
		if err := put(bytes.Clone(k), encode(e)); err != nil {
			return err
		}
	}
	return nil
}

// Entry writes one entry of a directory.
func (put Export) Entry(dir file.Ino, name string, d *command.DataDentry) error {
	return put(dentryKey(dir, []byte(name)), encode(&command.DataDentry{Ino: d.Ino, Type: d.Type}))
}

// Inode writes an inode, if it exists, without what may tell of other trees, such as the name of another hard link.
func (put Export) Inode(rd storage.Reader, ino file.Ino) error {
	in, ok := loadInode(rd, ino)
	if !ok {
		return nil
	}
	in.Disk = DiskOfCopy(in)
	in.Parent, in.Name, in.OpenEntries, in.Cloning, in.Quotas, in.Recounting = 0, nil, nil, nil, nil, nil
	return put(inodeKey(ino), encode(in))
}

// Xattrs writes the extended attributes of an inode.
func (put Export) Xattrs(rd storage.Reader, ino file.Ino) error {
	for k, v := range rd.Scan(prefix(inoKey(kindXattr, ino, 0))) {
		if err := put(bytes.Clone(k), bytes.Clone(v)); err != nil {
			return err
		}
	}
	return nil
}
