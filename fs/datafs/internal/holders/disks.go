package holders

import (
	"context"
	"errors"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
)

// diskHolders is what client.Jobs has beyond Lister.
type diskHolders interface {
	NeededDisk(ctx context.Context, dir uint64) (*work.Volume, error)
}

// CheckNotMounted returns dc.Busy for the name of an image that a task holds, unless that task has been told to stop.
func (h *Holders) CheckNotMounted(ctx context.Context, dir file.Ino, name string) error {
	holders, ok := h.jobs.(diskHolders)
	if !ok || name != file.DiskImage {
		return nil
	}
	a, err := h.node.Lookup(ctx, dir, name)
	if errors.Is(err, dc.NotFound) || err == nil && a.Disk.Node == 0 {
		return nil
	} else if err != nil {
		return err
	}
	v, err := holders.NeededDisk(h.node.AsDaemon(ctx), uint64(dir))
	if err != nil || v.GetImage() != uint64(a.Ino) {
		return dc.Wrap(err, "ask whether a task holds the disk", name)
	}
	return heldError(ctx, v)
}

// HeldDisks lists the disks that tasks hold in a tree. top may also be an image.
func (h *Holders) HeldDisks(ctx context.Context, top file.Ino) (below []*work.Volume, _ error) {
	held, err := h.jobs.HeldVolumes(ctx)
	parents := h.node.NewAncestry()
	for _, v := range held {
		if v.Image == 0 {
			continue
		}
		if top != file.Root {
			if above, err := parents.Path(ctx, file.Ino(v.Image)); err == nil && !slices.Contains(above, top) {
				continue
			}
		}
		below = append(below, v)
	}
	return below, err
}
