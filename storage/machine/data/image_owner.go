package data

import "missingos/storage/command"

// setImageOwner records a chown by a user of an image (file.ImageOwner), and tells whether c is one.
func setImageOwner(in *command.DataInode, c *command.DataSetAttr) bool {
	if c.ImageUid != nil {
		in.ImageUid = *c.ImageUid
	}
	if c.ImageGid != nil {
		in.ImageGid = *c.ImageGid
	}
	return c.ImageUid != nil || c.ImageGid != nil
}

// dropImageSetID keeps a user of an image from making a program that runs with the ids of the file's real owner.
func dropImageSetID(in *command.DataInode) {
	if isDir(in) {
		return
	}
	if in.ImageUid != 0 {
		in.Mode &^= modeSetUID
	}
	if in.ImageGid != 0 {
		in.Mode &^= modeSetGID
	}
}
