package holder

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

const (
	claimIdle = time.Second // how long the claims on a closed file are kept for its next open
	allClaims = file.ClaimWrite | file.ClaimExec | file.ClaimBuffer | file.ClaimCache | file.ClaimStores |
		file.ClaimLocks
)

// groupClaims are the claims that this node holds from one group. Its lock is taken before that of the Mount.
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

// bufferGrants counts the grants of file.ClaimBuffer. A file can move from group to group.
var bufferGrants atomic.Uint64

// Claimed tells from memory which claims on a file can be used, and keeps the leases alive. buffer is not 0 as long as
// no other node can have file.ClaimBuffer, and is another number each time that claim is granted.
func (g *Files) Claimed(ino file.Ino) (modes file.Claim, buffer uint64) {
	if !g.Cache.Valid() {
		return 0, 0
	}
	g.claims.mu.Lock()
	defer g.claims.mu.Unlock()
	h := g.claims.files[ino]
	if h == nil || h.generation != g.Cache.generation.Load() {
		return 0, 0
	}
	if h.leaving {
		return h.modes &^ file.ClaimBuffer, h.buffer
	}
	return h.modes, h.buffer
}

// Granted takes in a grant that was asked for in a generation of the cache, and tells whether it is still good.
func (g *Files) Granted(generation uint64, ino file.Ino, modes file.Claim, serial uint64) bool {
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
		h.buffer, h.leaving = bufferGrants.Add(1), false
	}
	return true
}

// heldLocked gives the entry of ino in the cache's present generation.
func (g *Files) heldLocked(ino file.Ino) *heldClaim {
	if g.claims.files == nil {
		g.claims.files = map[file.Ino]*heldClaim{}
	}
	h := g.claims.files[ino]
	if h == nil {
		h = &heldClaim{}
		g.claims.files[ino] = h
	}
	if generation := g.Cache.generation.Load(); h.generation != generation {
		*h = heldClaim{generation: generation, serial: h.serial}
	}
	h.used = g.cfg.Clock()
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
		if h := g.heldLocked(ino); g.Cache.isOf(c.id) && change(h) {
			h.released = max(h.released, recall.Serial)
		}
	}
	if holder := g.cfg.Mount.ClaimHolder(); holder != nil && !recall.Moved {
		inUse = holder.InUse
		holder.Recall(ctx, ino, modes, func() {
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
func (g *Files) releaseIdleClaims() (released []*dcpb.DataClaim) {
	now := g.cfg.Clock()
	g.claims.mu.Lock()
	defer g.claims.mu.Unlock()
	for ino, h := range g.claims.files {
		if g.cfg.Mount.IsOpen(ino) {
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
		c.group.done.Go(func() {
			// If the connection has broken, the leader asks again on the next one.
			if answer := c.answerRecall(ctx, r); c.cache.isOf(c.id) {
				_ = c.send(&dcpb.DataLeasesRequest{Released: []*dcpb.DataClaim{answer}})
			}
		})
	}
}
