package service

import (
	"context"
	"log/slog"
	"path"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	// UsualPath is where tasks have this filesystem, wherever their node has mounted it.
	UsualPath = "/dc/data"
	// DirPage is how many entries of a directory are fetched at once.
	DirPage = 512
	// FailureRecent is for how long a call that got no answer makes the next ones wait less.
	FailureRecent = 10 * time.Second
)

// A Node is the service as one node uses it. It never changes.
type Node struct {
	Service
	Features

	ID      dc.NodeID
	Worker  bool // the daemon has no rights of its own, and does everything in the name of some user
	Formats dc.Formats
	Log     *slog.Logger
}

// AsDaemon gives ctx the daemon's own rights. A worker has none, and goes on as the caller.
func (n *Node) AsDaemon(ctx context.Context) context.Context {
	if n.Worker {
		return ctx
	}
	return dc.WithPrincipal(ctx, dc.System(n.ID))
}

// Here makes the principal of ctx one of this node.
func (n *Node) Here(ctx context.Context) context.Context {
	who, _ := dc.PrincipalOf(ctx)
	who.Node = n.ID
	return dc.WithPrincipal(ctx, who)
}

// StatAbove reads a directory above some inode. It returns the zero Attr for one that is gone.
func (n *Node) StatAbove(ctx context.Context, ino file.Ino) (file.Attr, error) {
	a, err := n.Stat(ctx, ino, 0)
	if err != nil && dc.KindOf(err) == dc.Stale {
		return file.Attr{}, nil
	}
	return a, err
}

// PathOf returns the path of a directory below /dc; "" if it cannot be found.
func (n *Node) PathOf(ctx context.Context, dir file.Ino) string {
	name := ""
	if dir != file.Root && n.Moves != nil {
		name = n.Moves.Path(ctx, dir)
	}
	if dir != file.Root && name == "" {
		return ""
	}
	return path.Join("data", name)
}

// CommitDeferred waits until this node's changes in trees with write-back are committed.
func (n *Node) CommitDeferred(ctx context.Context) error {
	if n.Flusher == nil {
		return nil
	}
	return n.Flusher.Flush(ctx)
}

// CheckDisks returns dc.Unsupported while there can be no disks.
func (n *Node) CheckDisks() error {
	if n.DiskMarker == nil {
		return dc.Errorf(dc.Unsupported, "", "", "the service has no disks")
	}
	return n.Formats.Check(dc.Format014)
}
