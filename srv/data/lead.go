package data

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/data/internal/replication"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	sweepEvery    = time.Second
	sweepPage     = 256
	maxCollecting = 16 // nodes that delete garbage at the same time
	deleteTimeout = 3 * time.Second
	deleteBackoff = 5 * time.Second // how long a node that did not answer is left alone
)

// term is what the sweeps of a group know while this node leads it.
type term struct {
	kick    chan struct{} // there are new orphans
	applied atomic.Uint64 // entries applied in this term
	// swept is applied as it was before a sweep that left nothing to do. Until more is applied there is nothing to look for; an empty look is not
	// cheap, as it passes over the remains of all that was purged lately.
	swept   uint64
	seen    map[file.Ino]time.Time  // when orphans were first seen that wait for their purge
	quiet   map[dc.NodeID]time.Time // nodes that did not answer, left alone until then
	pruned  file.Ino                // the tree that had the last turn
	care    *replication.Manager    // nil: nobody cares for blocks
	locks   *locks
	planner *planner // nil: nobody plans
	load    load
	trash   trashState
	worn    wornFiles
	holders holders

	inlineBytes atomic.Int64 // at least what the group's inline extents hold; see admitInline

	catalog    *catalog
	hold       lastHold
	unreviewed unreviewed

	purgeFrom atomic.Pointer[time.Time]
	parts     map[uint64]*command.DataPrune // how far directories are emptied, of trees that reach into other groups
	relayout  chan struct{}                 // inodes have been queued
	changes   *changeLog
	told      told
	unsent    unsent
	moves     chan move
	over      <-chan struct{}

	rescheduled, cataloged chan struct{}
}

// spare has nothing purged for a while: until all mounts have said what they have open.
func (t *term) spare(grace time.Duration) {
	from := time.Now().Add(grace)
	t.purgeFrom.Store(&from)
}

// recount has the care for blocks make a round soon.
func (t *term) recount() {
	if t.care != nil {
		t.care.Recheck()
	}
}

func (t *term) sparing() bool { return !time.Now().After(*t.purgeFrom.Load()) }

// lead prunes trees, purges orphans and has garbage deleted while this node leads the group.
func (s *Service) lead(ctx context.Context, r replica.Replica) {
	t := &term{kick: make(chan struct{}, 1), quiet: map[dc.NodeID]time.Time{}, seen: map[file.Ino]time.Time{}, locks: newLocks(ctx, r, s.cfg.LockExpiry)}
	t.parts, t.moves, t.over = map[uint64]*command.DataPrune{}, make(chan move), ctx.Done()
	t.relayout, t.changes = make(chan struct{}, 1), newChangeLog()
	t.worn.init()
	t.inlineBytes.Store(maxInlineExtentBytes) // until it is known what earlier leaders left
	t.catalog, t.unreviewed.kick = s.newCatalog(r, t.over), make(chan struct{}, 1)
	t.rescheduled, t.cataloged = make(chan struct{}, 1), make(chan struct{}, 1)
	t.spare(s.cfg.Grace)
	t.applied.Store(1) // what earlier leaders left
	t.care = s.newReplication(r)
	t.load.busy = s.cfg.Planner.busy()
	if t.load.began = time.Now(); s.cfg.Planner.Fleet != nil {
		t.planner = s.newPlanner(r, t)
	}
	defer s.leaders.Begin(r.Group(), t)()
	s.leases(r.Group()).Lead()
	defer s.resign(ctx, r)
	var beside sync.WaitGroup
	if t.care != nil { // only now, when it hears every change that its index does not read
		beside.Go(func() { t.care.Run(ctx) })
	}
	beside.Go(func() { t.locks.run(ctx, s.cfg.Log) })
	beside.Go(func() { s.tendTrash(ctx, r, t) })
	beside.Go(func() { s.tendLayouts(ctx, r, t) })
	beside.Go(func() { s.tendChanges(ctx, r, t.changes) })
	beside.Go(func() { s.tendLoans(ctx, r, t) })
	beside.Go(func() { s.tendCatalog(ctx, t.catalog) })
	beside.Go(func() { s.tendVersions(ctx, r, &t.unreviewed) })
	beside.Go(func() { s.tendMoves(ctx, r, t) })
	if s.cfg.Compact.Blocks != nil {
		beside.Go(func() { s.tendExtents(ctx, r, t) })
		beside.Go(func() { s.tendInline(ctx, r, t) })
	}
	if s.snapshots() != nil {
		beside.Go(func() { s.tendTemporary(ctx, r, t) })
		beside.Go(func() { s.tendSchedules(ctx, r, t) })
	}
	if t.planner != nil {
		beside.Go(func() { t.planner.run(ctx) })
	}
	defer beside.Wait()
	s.openFiles(r.Group()).endPurge()
	tick := time.NewTicker(sweepEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-t.kick:
			// Names go in bursts: a moment later there are more of them to purge in one command.
			if !retry.Sleep(ctx, sweepEvery/20) {
				return
			}
		}
		s.openFiles(r.Group()).expire()
		s.report(ctx, r, "end the delegations of write-back", s.tendDelegations(ctx, r, t))
		s.sweep(ctx, r, t)
	}
}

// sweep prunes, purges if it may, and collects garbage.
func (s *Service) sweep(ctx context.Context, r replica.Replica, t *term) {
	at := t.applied.Load()
	if at == t.swept {
		return
	}
	pruned, err := s.prune(ctx, r, t)
	s.report(ctx, r, "remove trees", err)
	purged := false
	if !t.sparing() {
		purged, err = s.purge(ctx, r, t)
		s.report(ctx, r, "purge removed files", err)
	}
	collected, err := s.collect(ctx, r, t)
	s.report(ctx, r, "list deleted blocks", err)
	if pruned && purged && collected {
		t.swept = at
	}
}

// report records the outcome of a sweep, and logs what it could not do; the next one tries again.
func (s *Service) report(ctx context.Context, r replica.Replica, sweep string, err error) {
	unattended.Files.ReportOn(ctx, s.cfg.Log, unattended.Subject{Group: r.Group()}, sweep, err)
	if err != nil && ctx.Err() == nil && !errors.Is(err, dc.WrongEpoch) {
		s.cfg.Log.Warn("data sweep stopped early", "group", r.Group(), "sweep", sweep, "err", err)
	}
}

// prune works on the trees that are being removed, a command each in turn, so that a small one does not wait for a large one. It stops after sweepEvery, so that
// what has lost its name is purged meanwhile, and tells whether none is left. After a command it pauses for as long as that took: each climbs to
// the top of its tree, which may be of any depth, and the group applies nothing else meanwhile.
func (s *Service) prune(ctx context.Context, r replica.Replica, t *term) (clean bool, err error) {
	for began := time.Now(); time.Since(began) < sweepEvery; {
		held, clock := false, r.Clock()
		err := r.Local(func(rd storage.Reader) error {
			t.pruned, held = data.NextRemoval(rd, t.pruned, clock)
			return nil
		})
		if err != nil || t.pruned == 0 {
			clear(t.parts)
			return err == nil && !held, err
		}
		proposed := time.Now()
		res, err := s.pruneStep(ctx, r, t, &command.DataPrune{Top: uint64(t.pruned)})
		if err != nil {
			return false, err
		}
		if top := res.Inode; top != nil {
			s.cfg.Log.Info("a tree could not be removed completely; the rest is visible again",
				"group", r.Group(), "inode", top.Ino, "parent", top.Parent)
		}
		if !retry.Sleep(ctx, time.Since(proposed)) {
			return false, ctx.Err()
		}
	}
	return false, nil
}

// An orphan is purged orphanRest after it was first seen: who found its name just before may be about to open it. Of more than maxSeen none is waited for.
const (
	orphanRest = time.Second
	maxSeen    = 65_536
)

// rested tells whether an orphan has been seen long enough ago.
func (t *term) rested(ino file.Ino) bool {
	first, known := t.seen[ino]
	if !known && len(t.seen) < maxSeen {
		t.seen[ino] = time.Now()
		return false
	}
	return !known || time.Since(first) >= orphanRest
}

// purge deletes the orphans that nobody has open, a page a command. It tells whether none is left.
func (s *Service) purge(ctx context.Context, r replica.Replica, t *term) (clean bool, err error) {
	open := s.openFiles(r.Group())
	clean = true
	for from := file.Ino(0); ctx.Err() == nil; {
		var page []file.Ino
		var held bool
		err := r.Local(func(rd storage.Reader) error {
			page = data.Orphans(rd, from, sweepPage)
			held = len(page) > 0 && anyRestarting(rd)
			return nil
		})
		if err != nil || len(page) == 0 {
			if clean = clean && err == nil; clean {
				clear(t.seen)
			}
			return clean, err
		}
		// After the page was read: one that was made by then is noted as open once nothing is being made, and a slot that had come by then has made the term spare.
		if held || open.isMaking() || t.sparing() {
			return false, nil
		}
		from = page[len(page)-1]
		var inos []uint64
		for _, ino := range page {
			if !t.rested(ino) || s.leases(r.Group()).Pending(ino) || s.holderIsSilent(r, ino) || !open.startPurge(ino) {
				clean = false
				continue
			}
			inos = append(inos, uint64(ino))
		}
		for more := len(inos) > 0; more; {
			op := &command.DataCommand_Purge{Purge: &command.DataPurge{Inos: inos}}
			res, err := propose(ctx, r, r.NewID(), &command.DataCommand{Version: s.purgeVersion(), Op: op})
			if err != nil {
				return false, err
			}
			more = res.More
		}
		open.endPurge() // they are gone; with an unknown outcome they stay marked until it is known
		for _, ino := range inos {
			delete(t.seen, file.Ino(ino))
		}
	}
	return false, nil
}

// purgeVersion is the newest version of a purge that all nodes know: the first can miscount files.
func (s *Service) purgeVersion() uint32 {
	if s.cfg.Trees() != nil {
		return data.FirstVersion
	}
	return data.TreeVersion
}

// collect has nodes delete the blocks that nothing references any more, all nodes at the same time: in turn, the last would get to delete nothing while garbage
// comes faster than the first gets rid of it. It tells whether none is left.
func (s *Service) collect(ctx context.Context, r replica.Replica, t *term) (clean bool, err error) {
	if s.cfg.Deleter == nil {
		return true, nil
	}
	var nodes []dc.NodeID
	if err := r.Local(func(rd storage.Reader) error { nodes = data.GarbageNodes(rd); return nil }); err != nil {
		return false, err
	}
	done, errs := make([]bool, len(nodes)), make([]error, len(nodes))
	var all errgroup.Group
	all.SetLimit(maxCollecting)
	for i, n := range nodes {
		if time.Now().Before(t.quiet[n]) {
			continue
		}
		all.Go(func() error {
			done[i], errs[i] = s.collectAt(ctx, r, n, t.care != nil && t.care.Member(n).Removed)
			s.reportDeletion(ctx, r, t, n, errs[i])
			return nil
		})
	}
	_ = all.Wait()
	for i, n := range nodes {
		if errs[i] != nil {
			t.quiet[n] = time.Now().Add(deleteBackoff)
		}
	}
	return !slices.Contains(done, false), nil
}

// reportDeletion records how deleting blocks on a node went. A node that is down has an alert of its own.
func (s *Service) reportDeletion(ctx context.Context, r replica.Replica, t *term, n dc.NodeID, err error) {
	if errors.Is(err, dc.Busy) { // it keeps what it has just fetched, for a while
		err = nil
	}
	if err != nil && t.care != nil && !t.care.Member(n).Up {
		err = nil
	}
	s.report(ctx, r, "delete blocks on node "+n.String(), err)
}

// collectAt has one node delete its garbage, and tells whether none is left. It stops after sweepEvery, so that files are purged meanwhile. What is on a
// removed node is only forgotten.
func (s *Service) collectAt(ctx context.Context, r replica.Replica, n dc.NodeID, removed bool) (clean bool, err error) {
	for began := time.Now(); ctx.Err() == nil && time.Since(began) < sweepEvery; {
		var ids []file.BlockID
		if err := r.Local(func(rd storage.Reader) error { ids = data.Garbage(rd, n, sweepPage); return nil }); err != nil {
			return false, err
		}
		if len(ids) == 0 {
			return true, nil
		}
		if !removed {
			attempt, cancel := context.WithTimeout(ctx, deleteTimeout)
			err := s.cfg.Deleter.DeleteBlocks(attempt, n, ids)
			cancel()
			if err != nil && !errors.Is(err, dc.NotFound) { // NotFound: the node is no longer a member, nor are its blocks
				return false, err
			}
		}
		forget := &command.DataForget{}
		for _, id := range ids {
			forget.Blocks = append(forget.Blocks, &command.DataGarbage{Node: uint64(n), Block: id.Bytes()})
		}
		op := &command.DataCommand_Forget{Forget: forget}
		if _, err := propose(ctx, r, r.NewID(), &command.DataCommand{Version: data.FirstVersion, Op: op}); err != nil {
			return false, err
		}
	}
	return false, nil
}
