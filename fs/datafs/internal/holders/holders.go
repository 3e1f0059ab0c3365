package holders

import (
	"context"
	"fmt"
	"slices"

	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
)

// A Lister lists the exclusive volumes that tasks hold. client.Jobs is one.
type Lister interface {
	HeldVolumes(ctx context.Context) ([]*work.Volume, error)
}

// Holders compares the volumes that tasks hold with directories.
type Holders struct {
	node *service.Node
	jobs Lister // nil: nobody holds any
}

// New makes the Holders of a node. jobs may be nil.
func New(node *service.Node, jobs Lister) *Holders { return &Holders{node, jobs} }

// FirstBelow returns the first of some volumes that lies in the directory of top, or nil. It looks as the daemon.
func (h *Holders) FirstBelow(ctx context.Context, top *work.Volume, volumes []*work.Volume) (*work.Volume, error) {
	ctx, dir := h.node.AsDaemon(ctx), file.Ino(top.Ino)
	if first, err := h.node.List(ctx, dir, "", 1); err != nil || len(first) == 0 {
		return nil, err
	}
	parents := h.node.NewAncestry()
	for _, v := range volumes {
		if above, err := parents.Path(ctx, file.Ino(v.Ino)); err != nil {
			return nil, err
		} else if slices.Contains(above, dir) {
			return v, nil
		}
	}
	return nil, nil
}

func heldError(ctx context.Context, v *work.Volume) error {
	some, the := "an exclusive volume", "the exclusive volume"
	if v.Image != 0 {
		some, the = "a disk", "the disk"
	}
	holder := "another user's task holds " + some + " in or above the directory"
	if who, _ := dc.PrincipalOf(ctx); v.JobName != "" && (who.UID == 0 || who.UID == v.Uid) {
		holder = fmt.Sprintf("task %d of job %s holds %s %s", v.Task, v.JobName, the, v.Path)
	}
	return dc.Errorf(dc.Busy, "", "", "%s; stop that job first", holder)
}
