package storage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/y"

	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
)

// Badger compacts by the volume written, so tombstones and old versions can stay in the way of scans for ever. A shard
// therefore counts what its garbage costs, and compacts all its tables when that exceeds what compacting costs. The
// work is thus proportional to the deletions and scans that caused it. See docs/design/storage.md#garbage.
//
// The unit of cost is one version that a scan steps over.
const (
	deleteCost     = 4       // of writing a tombstone, so that replicas that nobody reads compact too
	compactionCost = 100_000 // of compacting an empty shard: a checkpoint and a reopening
	bytesPerCost   = 256     // each version in a table adds one to that, and so do this many bytes

	// chunkCost is that of deleting a chunk of a large value. A shard is compacted when about half of it is such
	// chunks.
	chunkCost = 2 * chunkBytes / bytesPerCost

	compactAfter    = time.Second           // from reaching the cost to compacting
	compactRest     = 10                    // a shard rests this many times as long as its last compaction took
	compactRetry    = 5 * time.Second       // after finding readers, compactors or a full disk in the way
	compactWait     = 50 * time.Millisecond // for readers to end
	compactionSlots = 2                     // shards of this process that compact at a time
)

var compactionTurns = make(chan struct{}, compactionSlots)

// garbage is a generation's account of its tombstones and old versions.
type garbage struct {
	cost atomic.Int64 // since the last compaction

	// Guarded by the shard's apply.
	chunksCost int64  // the part of cost that is for chunks deleted since the last common version
	chunksAt   uint64 // the version of the last of those deletions

	// The rest is guarded by the shard's mu.
	tablesCost int64  // of compacting the tables, when they were last counted
	compacted  uint64 // the last complete compaction dropped the garbage up to this version
	surveyed   uint64 // a full node has nothing to reclaim up to this version
	survey     survey // the last one
}

// A collector runs a shard's compactions of garbage.
type collector struct {
	alarm
	closing atomic.Bool // the shard is being closed
	busy    atomic.Bool // a compaction has the files in use; set under the shard's apply

	// The rest is guarded by the shard's mu.
	due       bool // the alarm is set, or its call runs
	notBefore time.Time
}

func (c *collector) stop() {
	c.closing.Store(true)
	c.alarm.stop()
}

// collectSoonLocked schedules a compaction if the garbage has cost enough, or the node may need its space.
// Otherwise no timer runs.
func (s *Shard) collectSoonLocked() {
	c, g := &s.collector, s.gen
	if c.due || s.failed != nil || !s.paused && g.db == nil || g.damaged() != nil {
		return
	}
	if !g.garbage.worthLocked() && !s.mayReclaimLocked() {
		return
	}
	c.due = true
	seen := s.applied.Index
	c.set(max(compactAfter, time.Until(c.notBefore)), func() { s.collect(seen) })
}

func (b *garbage) add(cost int) {
	if cost > 0 {
		b.cost.Add(int64(cost))
	}
}

// addChunk counts a chunk that is deleted at a version.
func (b *garbage) addChunk(version uint64) {
	if (version-1)/groupStep != (b.chunksAt-1)/groupStep {
		b.chunksCost = 0
	}
	b.chunksCost, b.chunksAt = b.chunksCost+chunkCost, version
	b.add(chunkCost)
}

// reset clears the cost for a compaction up to a version, except for that of chunks which it must keep.
func (b *garbage) reset(upTo uint64) {
	if upTo >= b.chunksAt {
		b.chunksCost = 0
	}
	b.cost.Store(b.chunksCost)
}

func (b *garbage) worthLocked() bool { return b.cost.Load() >= compactionCost+b.tablesCost }

// collect is the alarm's call. seen is the index that was applied when the alarm was set.
func (s *Shard) collect(seen dc.Index) {
	began, again := time.Now(), true
	select {
	case compactionTurns <- struct{}{}:
		again = s.compactGarbage(seen)
		<-compactionTurns
	default:
	}
	rest := compactRest * time.Since(began)
	if again {
		rest = max(rest, compactRetry)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.collector.due, s.collector.notBefore = false, time.Now().Add(rest)
	s.collectSoonLocked()
}

// compactGarbage compacts the shard if that pays, and tells whether to try again later. Applies and reads wait only
// while the files are reopened, which turns the memtable into a table.
func (s *Shard) compactGarbage(seen dc.Index) (again bool) {
	worth := s.worthCompacting()
	if !worth && !s.worthSurveying() {
		return false
	}
	if s.cfg.Full() && !s.canReclaim() {
		return true
	}
	if s.Checkpoint() != nil { // a checkpoint that fails has stopped the shard
		return false
	}
	g, again := s.approveCompaction(seen, worth)
	if g == nil {
		return again
	}
	run, again, err := s.beginCompaction(g, seen)
	if err != nil {
		s.fail(&Fault{err})
	}
	if run == nil {
		return again
	}
	if s.cfg.Release != nil {
		s.cfg.Release(run.neededBytes)
	}
	if err = s.cfg.hooks.at("flatten"); err == nil {
		err = g.flatten(func() bool { return s.collector.closing.Load() || g.damaged() != nil })
	}
	if cause := g.damaged(); cause != nil && s.isCurrent(g) {
		_ = s.replaceOrFail(cause)
	}
	if !errors.Is(err, errFlattenStopped) {
		s.reportCompaction(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		g.garbage.compacted = run.upTo
	}
	if !errors.Is(err, errFlattenStopped) {
		g.garbage.surveyed = run.upTo
	}
	g.garbage.tablesCost, g.garbage.survey = 0, survey{}
	sizeBytes, _ := g.levelBytes()
	g.resize(&s.cfg, sizeBytes)
	s.collector.busy.Store(false)
	g.unrefLocked()
	s.free.Broadcast()
	return false
}

// worthCompacting compares the cost of the garbage with that of compacting the tables. It opens no hibernating shard.
func (s *Shard) worthCompacting() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.paused {
		s.free.Wait()
	}
	if s.failed != nil || s.gen.db == nil || s.gen.damaged() != nil {
		return false
	}
	b := &s.gen.garbage
	b.tablesCost = 0
	for _, t := range s.gen.db.Tables() {
		b.tablesCost += int64(t.KeyCount) + int64(t.OnDiskSize)/bytesPerCost
	}
	return b.worthLocked()
}

// A compaction holds a reference to a generation whose garbage up to a version is in tables and may be dropped.
type compaction struct {
	gen         *generation
	upTo        uint64
	neededBytes int64 // of free space, if that was surveyed
}

// beginCompaction reopens the files without compactors. If it returns no compaction, again says whether to try later.
func (s *Shard) beginCompaction(approved *generation, seen dc.Index) (run *compaction, again bool, err error) {
	s.apply.Lock()
	defer s.apply.Unlock()
	s.checkpoint.Lock()
	defer s.checkpoint.Unlock()
	g, upTo, again := s.discardGarbage(seen)
	if g != approved {
		return nil, again, nil
	}
	// Closing Badger waits for its compactors, and everybody would wait with it.
	if g.awake && hasCompactorWork(g.db) && !hasPausedMerge(g.db) || !s.pause(g, compactWait) {
		return nil, true, nil
	}
	overlapErr := g.overlapTables(upTo)
	if err := s.reopenPaused(g, false); err != nil {
		return nil, false, err
	}
	g.garbage.reset(upTo)
	if err := cmp.Or(s.noticed(g, overlapErr), g.damaged()); err != nil { // reopening has verified the tables
		s.reportCompaction(err)
		return nil, false, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	g.refs++
	s.collector.busy.Store(true)
	return &compaction{g, upTo, g.garbage.survey.neededBytes}, false, nil
}

// discardGarbage lets Badger drop all that no reader and no recovery needs, and returns up to which version that is.
// It returns no generation if there is nothing new to drop, and then whether there will be. Called under apply.
func (s *Shard) discardGarbage(seen dc.Index) (g *generation, upTo uint64, again bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed != nil || s.paused || s.gen.db == nil {
		return nil, 0, false
	}
	g = s.gen
	g.discardLocked(s.durable.Index)
	if s.applied.Index == seen {
		// Nothing is being written, so the last state is one that all replicas have, and no earlier one need stay for
		// Hold. The last few entries may have deleted any number of rows.
		g.discardUpToLocked(s.durable.Index)
	}
	if g.discarded == g.garbage.compacted {
		g.garbage.reset(g.discarded)
		return nil, 0, g.garbage.worthLocked() || s.mayReclaimLocked()
	}
	return g, g.discarded, false
}

func hasCompactorWork(db *badger.DB) bool {
	levels := db.Levels()
	for _, l := range levels[1 : len(levels)-1] {
		if l.Size >= l.TargetSize {
			return true
		}
	}
	return levels[0].NumTables >= wakeTables
}

// overlapTables makes the next flatten rewrite the tables that may hold garbage. Badger rewrites a table of the last
// level only if a key from above falls into its range, so this writes a tombstone just after each table's first key.
// It does so at version upTo, below which nobody reads, and only if the key is absent there: no state changes.
func (g *generation) overlapTables(upTo uint64) (err error) {
	defer catchFault(&err)
	r := g.reader(dc.Index(upTo))
	defer r.close()
	w := writer{db: g.db, version: upTo}
	for _, t := range g.db.Tables() {
		key := append(bytes.Clone(y.ParseKey(t.Left)), 0)
		if bytes.HasPrefix(key, []byte(appliedKey)) {
			key[len(appliedKey)-1]++ // lastApplied takes all keys with this prefix for marks
		}
		if _, there := r.item(key); !there {
			w.remove(key)
		}
	}
	w.commit()
	return w.err
}

var errFlattenStopped = errors.New("the compaction was stopped")

// flattenStep begins the message that Badger's Flatten logs before each merge, in its caller's goroutine and with no
// lock held. That is the only place at which it can be stopped.
const flattenStep = "Attempting to compact with"

// flatten merges all tables into the last level, beside reads and writes. It ends early, between two merges, when stop
// says so, or when writes fill level 0 faster than it is merged: then Badger's compactors must take over.
func (g *generation) flatten(stop func() bool) (err error) {
	tables := 0 // in level 0
	step := func() {
		before := tables
		tables = g.db.Levels()[0].NumTables
		if before >= wakeTables && tables >= before || stop() {
			panic(errFlattenStopped)
		}
	}
	g.db.Opts().Logger.(*badgerLog).step.Store(&step)
	defer func() {
		if p := recover(); p == errFlattenStopped {
			err = errFlattenStopped
		} else if p != nil {
			panic(p)
		}
	}()
	if err := g.db.Flatten(1); err != nil {
		return fmt.Errorf("flatten: %w", err)
	}
	return nil
}

// openingStep begins the message that Badger logs every three seconds while it gets on with opening tables.
const openingStep = "%d tables out of %d opened"

// Infof logs nothing. It reports the progress of opening, and calls the step function of flatten.
func (l *badgerLog) Infof(format string, _ ...any) {
	if strings.HasPrefix(format, openingStep) && l.cfg.progress != nil {
		l.cfg.progress()
	}
	if step := l.step.Load(); step != nil && strings.HasPrefix(format, flattenStep) {
		(*step)()
	}
}

func (s *Shard) reportCompaction(err error) {
	what := "compact the deleted rows in " + filepath.Base(s.dir)
	unattended.Replicas.Report(context.Background(), s.cfg.Log, what, err)
	if err != nil {
		s.cfg.Log.Warn("cannot compact deleted rows", "err", err)
	}
}
