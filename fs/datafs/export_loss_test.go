package datafs

import (
	"context"

	"missingos/srv/dc/file"
)

// DropPagesAfterLoss drops the pages of an open file, right after write-back has lost it on a node that was cut off.
func (f *FS) DropPagesAfterLoss(ctx context.Context, ino file.Ino) error {
	n := f.open(ino)
	n.cutOff.Store(true)
	bufferWriter{f}.Lost([]file.Ino{ino})
	return n.dropAllPages(ctx)
}
