package client

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

const claimPoll = 2 * time.Millisecond // the first pause of a claim that waits for a lease connection

// SetClaimHolder has h told when claims are recalled. There is one holder.
func (d *Data) SetClaimHolder(h file.ClaimHolder) { d.holder.Store(&h) }

// Claimed tells from memory which claims this node can use. buffer is not 0 as long as no other node can have
// file.ClaimBuffer, even while it is being given up, and is another number each time that claim is granted.
// Calling it keeps the node's leases, and so its claims, alive. err is dc.Unsupported while there are no claims.
func (d *Data) Claimed(ino file.Ino) (modes file.Claim, buffer uint64, err error) {
	if err := d.c.cfg.Formats.Check(dc.Format012); err != nil {
		return 0, 0, err
	}
	modes, buffer = d.groups[d.GroupOfInode(ino)].leases.Claimed(ino)
	return modes, buffer, nil
}

// Claim blocks until this node has been granted want on a file that it has open. It returns dc.TextBusy if another
// node runs a file that is to be written, or the reverse. reclaim says that the node relies on the claims already.
func (d *Data) Claim(ctx context.Context, ino file.Ino, want file.Claim, reclaim bool) error {
	return d.follow(ctx, ino, func(ctx context.Context, g *dataGroup) error {
		backoff := retry.Backoff{First: claimPoll, Max: maxBackoff / 4, Jitter: retry.Around}
		for {
			if modes, _, err := d.Claimed(ino); err != nil || modes&want == want {
				return err
			}
			if granted, err := g.claim(ctx, ino, want, reclaim); granted || err != nil {
				return err
			}
			if !backoff.Wait(ctx) {
				return dc.Errorf(dc.KindOf(ctx.Err()), "claim", ino.String(),
					"no lease from a leader of %s in time (is a majority of its nodes up? see dcctl status)", g.name)
			}
		}
	})
}

// claim asks once, if there is a lease connection to grant to.
func (g *dataGroup) claim(ctx context.Context, ino file.Ino, want file.Claim, reclaim bool) (granted bool, err error) {
	generation := g.cache.Generation()
	hold := g.cache.Ask().Hold()
	if hold == nil {
		return false, nil
	}
	var out *dcpb.DataClaimReply
	err = g.query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		h.Hold = hold
		out, err = s.Claim(ctx, &dcpb.DataClaimRequest{Header: h, Ino: uint64(ino), Modes: uint32(want), Reclaim: reclaim})
		return err
	})
	return err == nil && g.leases.Granted(generation, ino, want, out.Serial), err
}
