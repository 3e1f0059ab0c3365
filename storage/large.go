package storage

import (
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/dgraph-io/badger/v4"

	"missingos/srv/dc"
)

// Opening a shard takes time for each table, and reads wait meanwhile. A large shard therefore has larger tables, keeps
// its compactors, does not hibernate, and is opened without reading its blocks. See docs/design/storage.md#large-shards.
const (
	largeShardBytes = 1 * dc.GiB // of tables

	// A state that is written whole gets about restoredTables tables. Badger builds up to 16 at a time in memory.
	restoredTables        = 64
	maxRestoredTableBytes = 32 * dc.MiB

	// The row cache grows to these fractions of the tables and of Config.MemoryBytes, whichever is less.
	cacheTablesDivisor = 256
	cacheMemoryDivisor = 64

	// suspectFile makes the next process verify all blocks. It exists for suspectTime after an opening that did not, and
	// from when damage is found. Some damage ends the process in a compaction, and would do so after every start.
	suspectFile = "SUSPECT"
	suspectTime = 10 * time.Minute

	// scrubFile has the id of the last table that an unfinished scrub has verified. A wrong one shortens one pass.
	scrubFile = "SCRUBBED"
)

// Large tells whether reading the whole shard takes minutes or more.
func (st Stats) Large() bool { return st.DiskBytes >= largeShardBytes }

// resize adapts the generation to the size of its tables.
func (g *generation) resize(cfg *Config, sizeBytes int64) {
	g.sizeBytes.Store(sizeBytes)
	g.isLarge.Store(sizeBytes >= cfg.hooks.largeBytes)
	g.cache.resize(max(cfg.CacheBytes, int(min(sizeBytes/cacheTablesDivisor, cfg.MemoryBytes/cacheMemoryDivisor))))
}

// options gives a large shard tables that double with each level in use. Those of the last level then have 16 MiB from
// 1 GiB on, 32 MiB from 10 GiB, and 64 MiB from 100 GiB. Without compactors they all have one size, because flatten
// empties the upper levels before it rewrites the last.
func (g *generation) options(cfg *Config, awake bool) badger.Options {
	opt := badgerOptions(g.path, cfg, awake)
	switch {
	case !g.isLarge.Load():
	case awake:
		opt.BaseTableSize, opt.TableSizeMultiplier = tableBytesMax/2, 2
	default:
		opt.BaseTableSize = restoredTableBytes(uint64(g.sizeBytes.Load()))
	}
	return opt
}

// outgrown tells whether the shard has become large since Badger was opened with compactors.
func (g *generation) outgrown() bool { return g.isLarge.Load() && g.db.Opts().TableSizeMultiplier == 1 }

// restoredTableBytes is the size of the tables for a state of about sizeBytes.
func restoredTableBytes(sizeBytes uint64) int64 {
	return int64(min(max(sizeBytes/restoredTables, tableBytesMax), maxRestoredTableBytes))
}

// beginUnverified tells whether Badger may be opened without verifying all blocks, and records that it is.
func (g *generation) beginUnverified() bool {
	if !g.isLarge.Load() || g.markSuspect() != nil {
		return false
	}
	g.suspicion.set(suspectTime, g.clearSuspect)
	return true
}

// markSuspect fails if the mark exists. It is not synced, since it only has to outlast the process.
func (g *generation) markSuspect() error {
	f, err := os.OpenFile(filepath.Join(g.path, suspectFile), os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return f.Close()
}

// clearSuspect removes the mark, unless damage has been found.
func (g *generation) clearSuspect() {
	if os.Remove(filepath.Join(g.path, suspectFile)) == nil && g.damaged() != nil {
		_ = g.markSuspect() // condemn may have done so
	}
}

// scrubTables verifies the tables in the order of their ids. A large shard resumes an unfinished pass.
func (g *generation) scrubTables(cfg *Config, pace func(bytes int) error) error {
	if tableBytes(g.path) < cfg.hooks.largeBytes {
		return verifyTables(g.path, pace)
	}
	position := filepath.Join(g.path, scrubFile)
	text, _ := os.ReadFile(position)
	after, _ := strconv.ParseUint(string(text), 10, 64) // without a position the pass begins again
	err := checkTables(g.path, after, wholeTableCheck(), func(id uint64, bytes int) error {
		_ = os.WriteFile(position, strconv.AppendUint(nil, id, 10), 0o600) // a full disk is scrubbed too
		return pace(bytes)
	})
	if err == nil {
		_ = os.Remove(position)
	}
	return err
}
