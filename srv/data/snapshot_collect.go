package data

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	reviewInodes   = 256     // in one batch
	reviewVersions = 1024    // looked at for one command
	maxUnreviewed  = 1 << 18 // with more, all inodes that have versions are reviewed
	maxPlacedDirs  = 1 << 18 // of which a collector remembers whether they are in a snapshot
)

const firstSnapshot file.SnapshotID = 1

// unreviewed is the inodes that may have versions which no snapshot shows.
type unreviewed struct {
	kick chan struct{}

	mu    sync.Mutex
	since file.SnapshotID // unless 0, all that have changed since this snapshot
	kept  map[data.Kept]bool
}

// hearSnapshots wakes the catalog and the collector.
func (t *term) hearSnapshots(events []any) {
	for _, e := range events {
		switch e := e.(type) {
		case data.CatalogChanged:
			chans.Wake(t.catalog.kick)
		case data.Kept:
			t.unreviewed.add(e)
		case data.SnapshotDropped:
			t.unreviewed.addSince(e.ID)
		case data.Arrived, storage.Restored:
			chans.Wake(t.catalog.kick)
			t.unreviewed.addSince(firstSnapshot)
		}
	}
}

func (u *unreviewed) add(kept ...data.Kept) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.kept) >= maxUnreviewed {
		u.since, u.kept = firstSnapshot, nil
	}
	if u.kept == nil {
		u.kept = map[data.Kept]bool{}
	}
	for _, k := range kept {
		u.kept[k] = true
	}
	chans.Wake(u.kick)
}

func (u *unreviewed) addSince(id file.SnapshotID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.since = min(cmp.Or(u.since, id), id)
	chans.Wake(u.kick)
}

func (u *unreviewed) take() (since file.SnapshotID, kept map[data.Kept]bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	since, kept, u.since, u.kept = u.since, u.kept, 0, nil
	return since, kept
}

// A collector deletes the versions that no snapshot shows (docs/design/snapshots.md#giving-space-back).
type collector struct {
	s      *Service
	r      replica.Replica
	later  *unreviewed
	inside map[snapshotDir]bool

	unlocated error // why divideAmongGroups has failed; it does not wait again
}

type snapshotDir struct {
	snapshot uint64
	dir      file.Ino
}

func (s *Service) newCollector(r replica.Replica, later *unreviewed) *collector {
	return &collector{s: s, r: r, later: later, inside: map[snapshotDir]bool{}}
}

// tendVersions collects until ctx ends. It begins with whatever earlier leaders have left.
func (s *Service) tendVersions(ctx context.Context, r replica.Replica, u *unreviewed) {
	for u.addSince(firstSnapshot); ; {
		select {
		case <-ctx.Done():
			return
		case <-u.kick:
		}
		c := s.newCollector(r, u)
		since, kept := u.take()
		if since != 0 {
			c.reviewSince(ctx, since)
		}
		for batch := range slices.Chunk(slices.Collect(maps.Keys(kept)), reviewInodes) {
			c.reviewPaced(ctx, batch)
		}
		retry.Sleep(ctx, sweepEvery)
	}
}

func (c *collector) reviewSince(ctx context.Context, id file.SnapshotID) {
	for page := []file.Ino{0}; len(page) > 0 && ctx.Err() == nil; {
		var batch []data.Kept
		err := c.r.Local(func(rd storage.Reader) error {
			page = data.Versioned(rd, page[len(page)-1], reviewInodes)
			for _, ino := range page {
				if data.ChangedSince(rd, ino, id) {
					batch = append(batch, data.Kept{Ino: ino})
				}
			}
			return nil
		})
		if err != nil {
			c.later.addSince(id)
			return
		}
		if len(batch) > 0 {
			c.reviewPaced(ctx, batch)
		}
	}
}

// reviewPaced rests for as long as the batch took. A batch that fails is left for the next round.
func (c *collector) reviewPaced(ctx context.Context, batch []data.Kept) {
	began := time.Now()
	err := c.review(ctx, batch)
	if err != nil {
		c.later.add(batch...)
	}
	if !errors.Is(err, dc.Stale) { // a group has a newer or older list
		c.s.report(ctx, c.r, "free the data of dropped snapshots", err)
	}
	retry.Sleep(ctx, min(time.Since(began), sweepEvery))
}

func (c *collector) review(ctx context.Context, batch []data.Kept) error {
	var list *command.DataSnapshotList
	err := c.r.Local(func(rd storage.Reader) error { list = data.SnapshotList(rd); return ctx.Err() })
	if err != nil {
		return err
	}
	var reviews []*data.Review
	for _, k := range batch {
		review, err := c.place(ctx, k, list)
		if err != nil {
			return err
		}
		if review != nil {
			reviews = append(reviews, review)
		}
	}
	for len(reviews) > 0 && err == nil {
		drop := &command.DataDropVersions{Revision: list.Revision}
		err = c.r.Local(func(rd storage.Reader) error {
			for left := reviewVersions; len(reviews) > 0 && reviews[0].Next(rd, drop, &left); {
				reviews = reviews[1:]
			}
			return ctx.Err()
		})
		if err == nil && len(drop.Keys)+len(drop.Outside) > 0 {
			err = c.drop(ctx, drop)
		}
	}
	return err
}

func (c *collector) drop(ctx context.Context, drop *command.DataDropVersions) error {
	op := &command.DataCommand_DropVersions{DropVersions: drop}
	res, err := propose(ctx, c.r, c.r.NewID(), &command.DataCommand{Version: data.WritebackVersion, Op: op})
	if res.GetMore() {
		return dc.WrongEpoch
	}
	return err
}

// place finds the snapshots that have an inode. It gives nil if there is nothing to review now.
func (c *collector) place(ctx context.Context, k data.Kept, list *command.DataSnapshotList) (*data.Review, error) {
	var share data.Share
	var parents [][]file.Ino
	err := c.r.Local(func(rd storage.Reader) error {
		share, parents = data.LoadShare(rd), data.ParentsAt(rd, k.Ino, list.All)
		return nil
	})
	if err != nil || !share.Owns(k.Ino) {
		return nil, err
	}
	if !share.Free(k.Ino) {
		c.later.add(k)
		return nil, nil
	}
	review := &data.Review{Ino: k.Ino, List: list}
	for i, s := range slices.Backward(list.All) {
		in := file.Ino(s.Root) == k.Ino
		for j := 0; !in && j < len(parents[i]); j++ {
			if in, err = c.contains(ctx, s, parents[i][j]); err != nil {
				return nil, err
			}
		}
		if in && file.SnapshotID(s.Id) == k.Snapshot { // it shows what was kept for it
			return nil, nil
		}
		if in {
			review.Within = append(review.Within, s)
		}
	}
	slices.Reverse(review.Within)
	return review, nil
}

// contains tells whether a directory is in a snapshot's tree.
func (c *collector) contains(ctx context.Context, s *command.DataSnapshot, dir file.Ino) (inside bool, _ error) {
	way := map[file.Ino]bool{}
	for !way[dir] { // damaged rows may form a loop
		if in, known := c.inside[snapshotDir{s.Id, dir}]; known {
			inside = in
			break
		}
		above, err := c.s.snapshotAncestors(ctx, c.r, file.SnapshotID(s.Id), dir)
		if err != nil {
			return false, err
		}
		way[dir] = true
		for _, in := range above {
			way[file.Ino(in.Ino)], dir, inside = true, file.Ino(in.Parent), in.Ino == s.Root
		}
		if inside {
			break
		}
	}
	if len(c.inside) > maxPlacedDirs {
		clear(c.inside)
	}
	for dir := range way {
		c.inside[snapshotDir{s.Id, dir}] = inside
	}
	return inside, nil
}
