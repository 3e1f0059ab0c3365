package storage

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"github.com/dgraph-io/badger/v4"

	"missingos/srv/dc"
)

// Opening a shard takes time for each table, and reads wait meanwhile. A large shard therefore has larger tables, keeps
// its compactors, does not hibernate, and is opened without reading its blocks.
// See docs/design/storage.md#large-shards.
const (
	largeShardBytes = 1 * dc.GiB // of tables

	// A state that is written whole gets about restoredTables tables.
	restoredTables     = 64
	maxLargeTableBytes = 32 * dc.MiB
	// Badger builds up to tableBuilders tables at a time, each in twice its size of memory. They get a quarter of
	// Config.MemoryBytes and of the free space.
	tableBuilders      = 16
	tableMemoryDivisor = 4 * 2 * tableBuilders
	tableSpaceDivisor  = 4 * tableBuilders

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

// options gives a large shard larger tables. Without compactors, flatten may rewrite all of them.
func (g *generation) options(cfg *Config, awake bool) badger.Options {
	opt := badgerOptions(g.path, cfg, awake)
	switch {
	case !g.isLarge.Load():
	case awake:
		opt.BaseTableSize = cfg.largeTableBytes(cfg.freeBytes(g.path))
	default:
		opt.BaseTableSize = cfg.restoredTableBytes(g.path, g.sizeBytes.Load())
	}
	return opt
}

// needsOtherTables tells whether a shard with compactors should write tables of at least twice or at most half
// the size.
func (g *generation) needsOtherTables(cfg *Config) bool {
	have, want := g.db.Opts().BaseTableSize, cfg.largeTableBytes(cfg.freeBytes(g.path))
	return want <= have/2 || want >= 2*have && g.isLarge.Load() && !cfg.Full()
}

// largeTableBytes is the largest size of a table that the memory and the free space allow.
func (c *Config) largeTableBytes(freeBytes int64) int64 {
	size := min(maxLargeTableBytes, freeBytes/tableSpaceDivisor)
	if c.MemoryBytes > 0 {
		size = min(size, c.MemoryBytes/tableMemoryDivisor)
	}
	return max(size, tableBytesMax)
}

// restoredTableBytes is the size of the tables for a state of about sizeBytes that is to be written at path.
func (c *Config) restoredTableBytes(path string, sizeBytes int64) int64 {
	return min(max(sizeBytes/restoredTables, tableBytesMax), c.largeTableBytes(c.freeBytes(path)-sizeBytes))
}

// roomForTables is MakeRoom, which provides only for tables of the usual size, for so many tables of db. db may be nil.
func (c *Config) roomForTables(db *badger.DB, tables int64) error {
	if err := c.MakeRoom(); err != nil || db == nil {
		return err
	}
	opt := db.Opts()
	needed := tables * opt.BaseTableSize
	if opt.BaseTableSize <= tableBytesMax {
		return nil
	}
	if free := c.freeBytes(opt.Dir); free < needed && c.Release != nil && free+c.ReleasableBytes() >= needed {
		c.Release(needed)
	}
	if c.freeBytes(opt.Dir) < needed {
		return fmt.Errorf("%s: cannot write tables of %d MiB: %w", opt.Dir, opt.BaseTableSize/dc.MiB, syscall.ENOSPC)
	}
	return nil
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
