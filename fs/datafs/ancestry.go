package datafs

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// An ancestry finds the directories above many inodes for one call, and asks for each only once.
type ancestry struct {
	fs      *FS
	parents map[file.Ino]file.Ino
}

func (f *FS) newAncestry() ancestry { return ancestry{f, map[file.Ino]file.Ino{}} }

// path returns ino and the directories above it, innermost first. It ends early at one that is gone, or at an error.
func (a ancestry) path(ctx context.Context, ino file.Ino) (path []file.Ino, _ error) {
	stat := func(ino file.Ino) (file.Attr, error) {
		path = append(path, ino)
		if parent, known := a.parents[ino]; known {
			return file.Attr{Parent: parent}, nil
		}
		ctx, cancel := context.WithTimeout(a.fs.asNode(ctx), dc.OpTimeout)
		defer cancel()
		attr, err := a.fs.statAbove(ctx, ino)
		if err == nil {
			a.parents[ino] = attr.Parent
		}
		return attr, err
	}
	for _, err := range file.Climb(ino, stat) {
		if err != nil {
			return path, err
		}
	}
	return path, nil
}
