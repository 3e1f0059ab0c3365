package client

import (
	"context"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

const (
	claimIdle = time.Second          // how long the claims on a closed file are kept for its next open
	claimPoll = 2 * time.Millisecond // the first pause of a claim that waits for a lease connection
	allClaims = file.ClaimWrite | file.ClaimExec | file.ClaimBuffer | file.ClaimCache
)

// groupClaims are the claims that this node holds from one group. Its lock is taken before Data.mu.
type groupClaims struct {
	mu    sync.Mutex
	files map[file.Ino]*heldClaim
}

// A heldClaim is what this node has claimed of one file.
type heldClaim struct {
	generation uint64 // of the group's cache; when that is reset, the fields but serial mean nothing
	modes      file.Claim
	serial     uint64 // of the latest grant
	released   uint64 // grants up to this one have been given up, even if their replies are still to come
	buffer     uint64 // names this spell of holding file.ClaimBuffer
	leaving    bool   // file.ClaimBuffer is being given up, and admits no more writes
	used       time.Duration
}

// SetClaimHolder has h told when claims are recalled. There is one holder.
func (d *Data) SetClaimHolder(h file.ClaimHolder) { d.holder.Store(&h) }

// Claimed tells from memory which claims this node can use. buffer is not 0 as long as no other node can have
// file.ClaimBuffer, even while it is being given up, and is another number each time that claim is granted.
// Calling it keeps the node's leases, and so its claims, alive. err is dc.Unsupported while there are no claims.
func (d *Data) Claimed(ino file.Ino) (modes file.Claim, buffer uint64, err error) {
	if err := d.c.cfg.Format012.Check(); err != nil {
		return 0, 0, err
	}
	g := &d.groups[d.GroupOf(ino.Slot())]
	if !g.cache.valid() {
		return 0, 0, nil
	}
	g.claims.mu.Lock()
	defer g.claims.mu.Unlock()
	h := g.claims.files[ino]
	if h == nil || h.generation != g.cache.generation.Load() {
		return 0, 0, nil
	}
	if h.leaving {
		return h.modes &^ file.ClaimBuffer, h.buffer, nil
	}
	return h.modes, h.buffer, nil
}

// Claim blocks until this node has been granted want on a file that it has open. It returns dc.TextBusy if another
// node runs a file that is to be written, or the reverse. reclaim says that the node relies on the claims already.
func (d *Data) Claim(ctx context.Context, ino file.Ino, want file.Claim, reclaim bool) error {
	return d.follow(ctx, ino.Slot(), func(ctx context.Context, g *dataGroup) error {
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
	generation := g.cache.generation.Load()
	hold := g.cache.ask().hold()
	if hold == nil {
		return false, nil
	}
	var out *dcpb.DataClaimReply
	err = g.query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		h.Hold = hold
		out, err = s.Claim(ctx, &dcpb.DataClaimRequest{Header: h, Ino: uint64(ino), Modes: uint32(want), Reclaim: reclaim})
		return err
	})
	return err == nil && g.granted(generation, ino, want, out.Serial), err
}

// granted takes in a grant that was asked for in a generation of the cache, and tells whether it is still good.
func (g *dataGroup) granted(generation uint64, ino file.Ino, modes file.Claim, serial uint64) bool {
	if serial == 0 {
		return false
	}
	g.claims.mu.Lock()
	defer g.claims.mu.Unlock()
	h := g.heldLocked(ino)
	if h.generation != generation || serial <= h.released {
		return false
	}
	if h.modes == 0 || serial > h.serial {
		h.serial = serial
	}
	if h.modes |= modes; modes&file.ClaimBuffer != 0 {
		h.buffer, h.leaving = g.d.buffers.Add(1), false
	}
	return true
}

// heldLocked gives the entry of ino in the cache's present generation.
func (g *dataGroup) heldLocked(ino file.Ino) *heldClaim {
	if g.claims.files == nil {
		g.claims.files = map[file.Ino]*heldClaim{}
	}
	h := g.claims.files[ino]
	if h == nil {
		h = &heldClaim{}
		g.claims.files[ino] = h
	}
	if generation := g.cache.generation.Load(); h.generation != generation {
		*h = heldClaim{generation: generation, serial: h.serial}
	}
	h.used = g.d.cfg.Clock()
	return h
}

// answerRecall gives up those of the recalled claims that are not in use, and gives the answer for the leader.
func (c *leaseConnection) answerRecall(ctx context.Context, recall *dcpb.DataClaim) *dcpb.DataClaim {
	g, ino, modes := c.group, file.Ino(recall.Ino), file.Claim(recall.Modes)
	var inUse func(file.Ino) file.Claim
	// giveUp leaves the claims of a later connection alone: its leader recalls them itself.
	giveUp := func(change func(h *heldClaim) (changed bool)) {
		g.claims.mu.Lock()
		defer g.claims.mu.Unlock()
		if h := g.heldLocked(ino); g.cache.isOf(c.id) && change(h) {
			h.released = max(h.released, recall.Serial)
		}
	}
	if holder := g.d.holder.Load(); holder != nil && !recall.Moved {
		inUse = (*holder).InUse
		(*holder).Recall(ctx, ino, modes, func() {
			giveUp(func(h *heldClaim) bool { h.leaving = true; return true })
		})
	}
	answer := &dcpb.DataClaim{Ino: recall.Ino, Serial: recall.Serial, Recall: recall.Recall}
	giveUp(func(h *heldClaim) bool {
		if inUse != nil {
			modes &^= inUse(ino)
		}
		if h.modes &^= modes; modes&file.ClaimBuffer != 0 {
			h.buffer = 0
		}
		answer.Modes = uint32(modes)
		return modes != 0
	})
	return answer
}

// releaseIdleClaims gives up the claims on files that have been closed for a while, and lists them for the leader.
func (g *dataGroup) releaseIdleClaims() (released []*dcpb.DataClaim) {
	now := g.d.cfg.Clock()
	g.claims.mu.Lock()
	defer g.claims.mu.Unlock()
	g.d.mu.Lock()
	defer g.d.mu.Unlock()
	for ino, h := range g.claims.files {
		if g.d.open[ino] > 0 {
			h.used = now
		} else if now-h.used > claimIdle {
			delete(g.claims.files, ino)
			released = append(released, &dcpb.DataClaim{Ino: uint64(ino), Modes: uint32(allClaims), Serial: h.serial})
		}
	}
	return released
}

// recalled answers recalls in the background: publishing takes requests that need this connection to go on.
func (c *leaseConnection) recalled(ctx context.Context, recalls []*dcpb.DataClaim) {
	for _, r := range recalls {
		c.group.leases.done.Go(func() {
			// If the connection has broken, the leader asks again on the next one.
			if answer := c.answerRecall(ctx, r); c.cache.isOf(c.id) {
				_ = c.send(&dcpb.DataLeasesRequest{Released: []*dcpb.DataClaim{answer}})
			}
		})
	}
}
