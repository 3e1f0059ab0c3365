package builtin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"missingos/srv/client"
	"missingos/srv/data/maintain"
	"missingos/srv/dc"
	"missingos/srv/dc/noderef"
	"missingos/srv/dc/work"
	"missingos/srv/doctor"
	"missingos/srv/meta"
)

const (
	forceRemoval = "To give that up, add `--force`, or write `rm force`"
	piecesAdvice = doctor.CodeAdvice + "; `dcctl data status` shows the progress"
	// piecesTimeout is less than a client gives one attempt.
	piecesTimeout = 2 * time.Second
)

// lastCopies implements meta.Config.LastCopies.
func (b *set) lastCopies(ctx context.Context, nodes *client.Meta, r meta.Removal) error {
	if err := b.checkLocalVolumes(ctx, r.Node); err != nil || r.Worker {
		return err
	}
	found, err := b.data.LastCopy(ctx, r.Node, r.Unusable)
	switch {
	case errors.Is(err, dc.Unsupported):
		return dc.Errorf(dc.Busy, "", "", "a leader of /dc/data runs an older release, which cannot tell whether the "+
			"node has last copies: upgrade the other nodes first, or check `dcctl data status` and add `--force`")
	case err != nil:
		return err
	case found.Block != "":
		advice := fmt.Sprintf("run `dcctl node drain --no-wait %s`, and try again when `dcctl data status` shows no "+
			"more work", noderef.Name(r.Node, r.Name))
		if slices.Contains(r.Unusable, r.Node) {
			advice = "bring back the nodes that are down; `dcctl data check` names the files"
		} else if errors.Is(maintain.CheckPieces(ctx, b.data, nodes, r.Node), dc.Busy) { // a drain would not finish
			advice = "an erasure code needs the node, so " + piecesAdvice
		}
		return dc.Errorf(dc.Busy, "", "", "it has the last copy of some data in /dc/data, such as block %s: %s. %s",
			found.Block, advice, forceRemoval)
	case !found.Done:
		return dc.Errorf(dc.Again, "", "", "looking for last copies, %d blocks checked", found.Checked)
	case slices.Contains(r.Unusable, r.Node): // its pieces are out of reach already
		return nil
	}
	err = maintain.CheckPieces(ctx, b.data, nodes, r.Node)
	if errors.Is(err, dc.Busy) {
		return dc.Errorf(dc.Busy, "", "", "%v: %s. To let them survive fewer losses, add `--force`, or write `rm force`",
			err, piecesAdvice)
	}
	return err
}

// mayDecommission implements meta.Config.MayDecommission. In doubt it agrees, since a drain loses no piece.
func (b *set) mayDecommission(ctx context.Context, nodes *client.Meta, n dc.NodeID) error {
	ctx, cancel := context.WithTimeout(ctx, piecesTimeout)
	defer cancel()
	if err := maintain.CheckPieces(ctx, b.data, nodes, n); errors.Is(err, dc.Busy) {
		return dc.Errorf(dc.Busy, "", "", "%v: %s", err, piecesAdvice)
	}
	return nil
}

// checkLocalVolumes asks the jobs group, since the node itself may be down.
func (b *set) checkLocalVolumes(ctx context.Context, n dc.NodeID) error {
	for from := uint64(0); ; {
		page, err := b.jobs.LocalVolumes(ctx, from)
		if err != nil || len(page) == 0 {
			return err
		}
		for _, v := range page {
			if dc.NodeID(v.Node) == n && v.State == work.LocalVolume_MADE && v.Key() != work.RecoveryHold {
				return dc.Errorf(dc.Busy, "", "", "it has the only copy of the local volume %s: save what you need of "+
					"its volumes, and remove them with `dcctl volume rm`. %s", v.Label(0), forceRemoval)
			}
			from = v.Id + 1
		}
	}
}
