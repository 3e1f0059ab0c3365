package client

import (
	"context"

	"missingos/srv/dc/file"
)

// Moved yields directories that other nodes have renamed. It is a hint: one may be missed when the channel is full,
// or while this node has no lease connection.
func (d *Data) Moved() <-chan file.Ino { return d.movedDirs }

// Path gives a name of an inode below the root, or "" if the caller could not find one.
func (d *Data) Path(ctx context.Context, ino file.Ino) string { return d.path(ctx, ino) }
