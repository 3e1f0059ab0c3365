package data

import (
	"cmp"
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	fullBelowBytes  = 2 * dc.MaxBlockBytes // free above a node's reserve
	enoughCopies    = 2                    // with which a write of a block succeeds
	firstRoundBytes = 32 * dc.MiB
	maxRoundBytes   = 16 << 30
	inodeBytes      = 4 * dc.KiB // what an inode is taken to free besides its content
	// roundRest is how long deleted files take to become free space: they rest, are purged, and lose their blocks.
	roundRest    = orphanRest + 2*sweepEvery
	longestRound = time.Minute // after which deletions that are still under way hold up no further round
	wantedFor    = 2 * time.Second
)

func lately(d time.Duration, unixNano int64) bool { return time.Since(time.Unix(0, unixNano)) < d }

// makeRoom deletes the group's oldest entries if the disks are full. Each round in a row deletes four times as much.
func (k *trashKeeper) makeRoom(ctx context.Context) error {
	state := &k.t.trash
	if k.t.care == nil || k.t.sparing() || lately(roundRest, state.emptied.Load()) ||
		!k.t.care.outOfSpace(ctx, lately(wantedFor, state.wanted.Load())) {
		return nil
	}
	size := int64(firstRoundBytes)
	if lately(file.TrashWait, state.emptied.Load()) {
		size = min(4*k.roundBytes, maxRoundBytes)
	}
	var entries []*command.DataExpire
	clock := k.r.Clock()
	err := k.r.Local(func(rd storage.Reader) error {
		tree, _ := data.NextRemoval(rd, 0, clock)
		deleting := tree != 0 || len(data.Orphans(rd, 0, sweepPage)) == sweepPage
		if !deleting || !lately(longestRound, state.emptied.Load()) {
			entries = oldestOfSize(rd, size)
		}
		return nil
	})
	if err != nil || len(entries) == 0 {
		return err
	}
	k.s.cfg.Log.Warn("the disks are full: deleting the oldest entries of the trash early",
		"group", k.r.Group(), "entries", len(entries))
	k.roundBytes = size
	state.emptied.Store(time.Now().UnixNano())
	err = k.expire(ctx, entries)
	state.emptied.Store(time.Now().UnixNano())
	return err
}

// oldestOfSize returns the oldest entries that together hold some bytes, by an estimate.
func oldestOfSize(rd storage.Reader, sizeBytes int64) []*command.DataExpire {
	var found oldestEntries
	for _, trash := range data.Trashes(rd) {
		found.scan(rd, trash, never)
	}
	entries := found.sorted()
	for i, e := range entries {
		var t data.Tally
		top := data.Stop{Ino: file.Ino(e.Ino), Leaf: !data.IsDir(rd, file.Ino(e.Ino))}
		if uncounted := t.Walk(rd, []data.Stop{top}, file.TallyPage); len(uncounted) > 0 {
			sizeBytes -= firstRoundBytes
		}
		if sizeBytes -= t.Sum.Bytes + t.Sum.Files*inodeBytes; sizeBytes <= 0 {
			return entries[:i+1]
		}
	}
	return entries
}

// outOfSpace tells whether too few nodes have room to write a block or, if a write has been refused, whether
// any is full. Heartbeats are seconds old, so they only choose the nodes to ask.
func (c *care) outOfSpace(ctx context.Context, refused bool) bool {
	return slices.ContainsFunc(c.likelyFull(refused), func(n dc.NodeID) bool {
		ctx, cancel := context.WithTimeout(ctx, briefTimeout)
		defer cancel()
		store, err := c.cfg.Stores.StoreSpace(ctx, n)
		return err == nil && store.Free <= fullBelowBytes
	})
}

func (c *care) likelyFull(refused bool) (nodes []dc.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	usable := 0
	for n, state := range c.nodes {
		if !refused && c.usableLocked(n) {
			if usable++; usable == enoughCopies {
				return nil
			}
		} else if state.known {
			nodes = append(nodes, n)
		}
	}
	slices.SortFunc(nodes, func(a, b dc.NodeID) int { return cmp.Compare(c.nodes[a].Free, c.nodes[b].Free) })
	return nodes[:min(len(nodes), file.Replicas)]
}

// wantRoom notes that a write has found the disks full, and tells whether emptying the group's trashes may help.
func (s *Service) wantRoom(g dc.GroupID, rd storage.Reader) bool {
	t := s.leaders.Of(g)
	if t == nil {
		return false
	}
	t.trash.wanted.Store(time.Now().UnixNano())
	for _, trash := range data.Trashes(rd) {
		for range data.Entries(rd, trash, "") {
			return true
		}
	}
	return lately(file.TrashWait, t.trash.emptied.Load())
}

// A trashWaiter is a [Groups] that can have all trashes make room. client.Data is one.
type trashWaiter interface {
	AwaitTrash(ctx context.Context, sinceMs int64) bool
}

// withRoom applies the request of h, and repeats it under the same id while trashes are being emptied for it.
func (s *Service) withRoom(
	ctx context.Context, r replica.Replica, h *dcpb.Header, c *command.DataCommand,
) (*command.DataResult, error) {
	for {
		res, err := s.across(ctx, r, h, c, rpc.RequestID(h))
		if err == nil || dc.KindOf(err) != dc.NoSpace || c.GetSetXattr() != nil { // that has limits of its own
			return res, err
		}
		if w, ok := s.cfg.Groups.(trashWaiter); !ok || !w.AwaitTrash(ctx, h.GetIssuedMs()) {
			return nil, err
		}
	}
}
