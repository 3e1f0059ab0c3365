package data

import (
	"cmp"
	"context"
	"errors"
	"maps"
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
	firstRoundBytes = 32 * dc.MiB
	maxRoundBytes   = 16 << 30
	stopsAtOnce     = file.TallyPage / 2
	maxSharedRound  = 1 << 18 // blocks and inodes with other references that one round keeps track of
	maxOpenRound    = 256     // open files that it does
	// roundRest is how long deleted files take to become free space: they rest, are purged, and lose their blocks.
	roundRest    = orphanRest + 2*sweepEvery
	longestRound = time.Minute // after which deletions that are still under way hold up no further round
	wantedFor    = 2 * time.Second
)

func lately(d time.Duration, unixNano int64) bool { return time.Since(time.Unix(0, unixNano)) < d }

// A trashRound is the last round of makeRoom.
type trashRound struct {
	bytes     int64     // how much it was to free
	restUntil time.Time // of the next look, if it found nothing to delete

	// Until the next look at all entries, only those are weighed that are newer than spared.
	spared      *command.DataExpire
	sparedUntil time.Time
	open        map[uint64]bool // files among those that were open; closing one brings that look forward

	lastName int64                        // when it may last have removed a name, in Unix nanoseconds
	garbage  map[dc.NodeID][]file.BlockID // the first blocks to be deleted after its purge; nil before that
}

// makeRoom deletes the group's oldest entries if the disks are full. Each round in a row deletes four times as much.
func (k *trashKeeper) makeRoom(ctx context.Context) error {
	state, began, applied := &k.t.trash, time.Now(), k.t.applied.Load()
	if k.t.care == nil || k.t.sparing() || began.Before(k.round.restUntil) {
		return nil
	}
	if wait, err := k.awaitsRound(); wait || err != nil {
		return err
	}
	if !k.t.care.OutOfSpace(ctx, lately(wantedFor, state.wanted.Load())) {
		return nil
	}
	size := int64(firstRoundBytes)
	if lately(file.TrashWait, state.emptied.Load()) {
		size = min(4*k.round.bytes, maxRoundBytes)
	}
	var after *command.DataExpire
	if began.Before(k.round.sparedUntil) && !k.anyClosed(ctx) {
		after = k.round.spared
	} else {
		k.round.open = map[uint64]bool{}
	}
	entries, last, err := k.oldestOfSize(ctx, after, size)
	if len(entries) == 0 {
		rest := time.Now().Add(max(roundRest, trashRest*time.Since(began)))
		if k.round.restUntil = rest; after == nil {
			k.round.spared, k.round.sparedUntil, k.round.restUntil = last, rest, time.Now().Add(roundRest)
		}
		if err == nil {
			state.futile.Store(applied)
		}
		return err
	}
	k.s.cfg.Log.Warn("the disks are full: deleting the oldest entries of the trash early",
		"group", k.r.Group(), "entries", len(entries))
	state.emptied.Store(time.Now().UnixNano())
	err = k.expire(ctx, entries)
	state.emptied.Store(time.Now().UnixNano())
	k.round = trashRound{bytes: size, lastName: state.emptied.Load()}
	return err
}

// anyClosed tells whether a file that was spared because it was open no longer is.
func (k *trashKeeper) anyClosed(ctx context.Context) bool {
	local, plan := k.s.newCollector(k.r, &unreviewed{}), &roomPlan{}
	isOpen := func(m *dcpb.DataSharedSpace) bool { _, ok := openFileOf(m); return ok }
	for ino := range k.round.open {
		page, err := k.reclaimable(ctx, local, plan, []*dcpb.DataStop{{Ino: ino, Leaf: true}})
		if err == nil && !slices.ContainsFunc(page.Shared, isOpen) {
			return true
		}
	}
	return false
}

// awaitsRound tells whether what the last round has deleted may yet become free space.
func (k *trashKeeper) awaitsRound() (wait bool, _ error) {
	emptied := k.t.trash.emptied.Load()
	if !lately(longestRound, emptied) {
		return false, nil
	}
	clock := k.r.Clock()
	err := k.r.Local(func(rd storage.Reader) error {
		wait = k.purging(rd, clock) || k.collecting(rd) || lately(roundRest, emptied)
		return nil
	})
	return wait, err
}

// purging tells whether files of the last round may still have their rows.
func (k *trashKeeper) purging(rd storage.Reader, clockMs int64) bool {
	if tree, _ := data.NextRemoval(rd, 0, clockMs); tree != 0 {
		k.round.lastName, k.round.garbage = time.Now().Add(trashEvery).UnixNano(), nil
		return true
	}
	open := k.s.openFiles(k.r.Group())
	return slices.ContainsFunc(data.Orphans(rd, 0, sweepPage), func(ino file.Ino) bool {
		return data.OrphanedAt(rd, ino) <= k.round.lastName && !open.isOpen(ino)
	})
}

// collecting tells whether nodes that are up have yet to delete blocks that were garbage after that purge.
func (k *trashKeeper) collecting(rd storage.Reader) bool {
	if k.round.garbage == nil {
		k.round.garbage = map[dc.NodeID][]file.BlockID{}
		for _, n := range data.GarbageNodes(rd) {
			k.round.garbage[n] = data.Garbage(rd, n, sweepPage)
		}
	}
	for n, ids := range k.round.garbage {
		waits := func(id file.BlockID) bool { return data.AwaitsDeletion(rd, id.Bytes(), n) }
		if k.t.care.Member(n).Up && slices.ContainsFunc(ids, waits) {
			return true
		}
	}
	return false
}

// oldestOfSize returns the oldest entries whose deletion frees some bytes together. It leaves out those that free
// nothing, because snapshots, other names, other files or open descriptors keep all that they have. After an error it
// goes on with the next entry. It begins after an entry, unless that is nil. last is the newest that it has weighed.
func (k *trashKeeper) oldestOfSize(
	ctx context.Context, after *command.DataExpire, sizeBytes int64,
) (chosen []*command.DataExpire, last *command.DataExpire, err error) {
	plan := &roomPlan{left: sizeBytes, chosen: map[*command.DataExpire]bool{}, shared: map[string]*sharedSpace{}}
	local := k.s.newCollector(k.r, &unreviewed{})
	needed := func() bool { return plan.left > 0 && ctx.Err() == nil }
	last, plan.open = after, k.round.open
	for more := true; more && needed(); {
		var entries oldestEntries
		err = cmp.Or(err, k.r.Local(func(rd storage.Reader) error {
			for _, trash := range data.Trashes(rd) {
				entries.scan(rd, trash, last, never)
			}
			return nil
		}))
		entries = entries.sorted()
		for i := 0; i < len(entries) && needed(); i++ {
			last, err = entries[i], cmp.Or(err, k.weigh(ctx, local, plan, entries[i]))
		}
		more = len(entries) == trashPage && len(plan.chosen) < trashPage
	}
	return slices.SortedFunc(maps.Keys(plan.chosen), compareEntries), last, err
}

// A roomPlan chooses entries.
type roomPlan struct {
	left   int64 // bytes that are still to be freed
	chosen map[*command.DataExpire]bool
	shared map[string]*sharedSpace
	open   map[uint64]bool      // see trashRound
	silent [file.MaxGroups]bool // groups that are not asked again
}

// A sharedSpace is a block or inode of which some entries have a part of the references.
type sharedSpace struct {
	part    float64
	entries []*command.DataExpire
}

func (p *roomPlan) add(entry *command.DataExpire, page *dcpb.DataReclaimableReply) {
	if page.Bytes > 0 {
		p.left, p.chosen[entry] = p.left-page.Bytes, true
	}
	for _, m := range page.Shared {
		if ino, ok := openFileOf(m); ok {
			if len(p.open) < maxOpenRound {
				p.open[ino] = true
			}
			continue
		}
		space := cmp.Or(p.shared[string(m.Key)], &sharedSpace{})
		space.part, space.entries = space.part+m.Part, append(space.entries, entry)
		if space.part < allParts {
			if len(p.shared) < maxSharedRound {
				p.shared[string(m.Key)] = space
			}
			continue
		}
		p.left -= m.Bytes
		for _, e := range space.entries {
			p.chosen[e] = true
		}
		delete(p.shared, string(m.Key))
	}
}

// weigh adds an entry to the plan, page by page, until that has enough.
func (k *trashKeeper) weigh(ctx context.Context, local *collector, p *roomPlan, e *command.DataExpire) error {
	top := &dcpb.DataStop{Ino: e.Ino}
	err := k.r.Local(func(rd storage.Reader) error {
		top.Leaf = !data.NamesDir(rd, file.Ino(e.Trash), e.Name)
		return nil
	})
	if err != nil {
		return err
	}
	for stops := []*dcpb.DataStop{top}; len(stops) > 0 && p.left > 0; {
		from := max(len(stops)-stopsAtOnce, 0)
		page, err := k.reclaimable(ctx, local, p, stops[from:])
		if errors.Is(err, dc.Unsupported) { // the leader of that group runs 0.12
			page, err = &dcpb.DataReclaimableReply{Bytes: firstRoundBytes}, nil
		}
		if err != nil {
			return err
		}
		p.add(e, page)
		stops = append(stops[:from], page.Rest...)
	}
	return nil
}

// A reclaimer is a [Groups] that can ask other groups what a deletion would free. client.Data is one.
type reclaimer interface {
	Reclaimable(ctx context.Context, stops []*dcpb.DataStop) (*dcpb.DataReclaimableReply, error)
}

func (k *trashKeeper) reclaimable(
	ctx context.Context, local *collector, p *roomPlan, stops []*dcpb.DataStop,
) (*dcpb.DataReclaimableReply, error) {
	page, err := local.reclaimable(ctx, stops)
	others, ok := k.s.cfg.Groups.(reclaimer)
	if !ok || !errors.Is(err, dc.WrongEpoch) {
		return page, err
	}
	silent := &p.silent[k.s.groupOf(file.Ino(stops[len(stops)-1].Ino))]
	if *silent {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	page, err = others.Reclaimable(ctx, stops)
	*silent = ctx.Err() != nil
	return page, err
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
			return t.trash.futile.Load() != t.applied.Load() || lately(file.TrashWait, t.trash.emptied.Load())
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
