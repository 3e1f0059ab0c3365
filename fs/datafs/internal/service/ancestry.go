package service

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// An Ancestry finds the directories above many inodes for one call, and asks for each only once.
type Ancestry struct {
	node    *Node
	parents map[file.Ino]file.Ino
}

// NewAncestry makes one that knows nothing yet.
func (n *Node) NewAncestry() Ancestry { return Ancestry{n, map[file.Ino]file.Ino{}} }

// Path returns ino and the directories above it, innermost first. It ends early at one that is gone, or at an error.
func (a Ancestry) Path(ctx context.Context, ino file.Ino) (path []file.Ino, _ error) {
	stat := func(ino file.Ino) (file.Attr, error) {
		path = append(path, ino)
		if parent, known := a.parents[ino]; known {
			return file.Attr{Parent: parent}, nil
		}
		ctx, cancel := context.WithTimeout(a.node.AsDaemon(ctx), dc.OpTimeout)
		defer cancel()
		attr, err := a.node.StatAbove(ctx, ino)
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
