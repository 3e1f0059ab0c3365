package storage

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/dc"
)

// A testDisk is what a shard is told about its node's disk.
type testDisk struct {
	full      atomic.Bool
	freeBytes atomic.Int64
}

// fullDisk returns a disk on which a compaction may use 8 MiB, and the configuration of a shard on it.
func fullDisk(t *testing.T) (*testDisk, Config) {
	d, cfg := &testDisk{}, testConfig(t)
	d.full.Store(true)
	d.freeBytes.Store(mergeSpaceBytes + 8*dc.MiB)
	cfg.Full, cfg.hooks.freeBytes = d.full.Load, d.freeBytes.Load
	return d, cfg
}

// fillTables sets rows k0, k1 and so on to 24 MB in all, and has them written to tables.
func fillTables(t *testing.T, s *Shard, rowBytes int) (rows int) {
	rows = 24_000_000 / rowBytes
	applyRows(s, fmt.Sprintf("big k%%d %d", rowBytes), rows)
	applyNext(s, "set other 1")
	awaitGarbage(t, "the files stay in use", func() bool {
		s.apply.Lock()
		defer s.apply.Unlock()
		before := s.gen.db
		must(t, s.reopen(true, time.Second))
		return s.gen.db != before
	})
	return rows
}

func awaitEmptyTables(t *testing.T, s *Shard) {
	t.Helper()
	awaitGarbage(t, "the deleted rows keep their space", func() bool { return tableBytes(s.dir) < dc.MiB })
	if value(t, s, "other") != "1" || value(t, s, "k7") != "" {
		t.Error("the state has changed")
	}
}

func TestDeletedLargeRowsAreCompacted(t *testing.T) {
	t.Parallel()
	s := mustOpen(t, t.TempDir(), testConfig(t))
	defer mustClose(t, s)
	for i := range fillTables(t, s, 900_000) {
		applyNext(s, fmt.Sprint("del k", i))
	}
	awaitEmptyTables(t, s)
}

func TestAFullNodeReclaimsDeletedRows(t *testing.T) {
	t.Parallel()
	for _, rowBytes := range []int{2000, 900_000} {
		for _, when := range []string{"is full", "becomes full", "starts full"} {
			t.Run(fmt.Sprint(rowBytes, " ", when), func(t *testing.T) {
				t.Parallel()
				dir := t.TempDir()
				disk, cfg := fullDisk(t)
				disk.full.Store(when == "is full")
				cfg.ShelveAfter = time.Hour
				s := mustOpen(t, dir, cfg)
				defer func() { mustClose(t, s) }()
				if when == "starts full" {
					s.collector.alarm.stop()
				}
				fillTables(t, s, rowBytes)
				applyNext(s, "clear k")
				switch disk.full.Store(true); when {
				case "becomes full":
					s.shelve() // as its timer does
				case "starts full":
					mustClose(t, s)
					s = mustOpen(t, dir, cfg)
				}
				awaitEmptyTables(t, s)
			})
		}
	}
}

func TestAFullNodeCompactsOnlyWhatFitsAndFreesSpace(t *testing.T) {
	t.Parallel()
	disk, cfg := fullDisk(t)
	compactions := 0
	cfg.hooks.step = func(name string) error {
		if name == "flatten" {
			compactions++
		}
		return nil
	}
	s := openUncollected(t, cfg)
	refuses := func(why string, wantAgain bool) {
		t.Helper()
		if again := s.compactGarbage(s.Applied()); again != wantAgain || compactions > 0 {
			t.Fatalf("%s: %d compactions; tries again: %v", why, compactions, again)
		}
	}
	fillTables(t, s, 200_000)
	tight := disk.freeBytes.Swap(dc.GiB)
	refuses("no garbage", false)

	disk.freeBytes.Store(tight)
	applyNext(s, "clear k1")
	refuses("most rows are live", true)

	h, err := s.Hold(0, 0)
	must(t, err)
	applyNext(s, "clear k")
	refuses("the deleted rows are held", true)
	h.Release()

	disk.freeBytes.Store(mergeSpaceBytes - 1)
	refuses("the reserve is nearly used up", true)

	disk.freeBytes.Store(tight)
	awaitGarbage(t, "the compaction never begins", func() bool { return !s.compactGarbage(s.Applied()) })
	awaitEmptyTables(t, s)
}

func TestAFullNodeUsesItsBallastToReclaim(t *testing.T) {
	t.Parallel()
	disk, cfg := fullDisk(t)
	cfg.ReleasableBytes = func() int64 { return 24 * dc.MiB }
	cfg.Release = disk.freeBytes.Store
	s := openUncollected(t, cfg)
	fillTables(t, s, 200_000)
	disk.freeBytes.Store(16 * dc.MiB)
	if s.compactGarbage(s.Applied()); disk.freeBytes.Load() != 16*dc.MiB {
		t.Fatal("ballast was released although there is no garbage")
	}
	applyNext(s, "clear k")
	awaitGarbage(t, "the compaction never begins", func() bool { return !s.compactGarbage(s.Applied()) })
	awaitEmptyTables(t, s)
	if disk.freeBytes.Load() < mergeSpaceBytes {
		t.Error("the compaction ran without the space that it may need")
	}
}

// startLargeMerge has Badger begin a merge of 15 MB on a disk that has space for two of the new tables.
func startLargeMerge(t *testing.T) *Shard {
	cfg := testConfig(t)
	var tables atomic.Int64
	var short atomic.Bool
	cfg.Full, cfg.hooks.mergeRetry = short.Load, time.Millisecond
	cfg.hooks.freeBytes = func() int64 {
		if short.Load() || calledFrom("awaitSpace") && tables.Add(1) > 2 {
			short.Store(true)
			return mergeSpaceBytes - dc.MiB
		}
		return dc.GiB
	}
	s := mustOpen(t, t.TempDir(), cfg)
	s.collector.alarm.stop()
	applyNext(s, "set other 1")
	for round := range wakeTables {
		for i := round; i < 150; i += wakeTables {
			applyNext(s, fmt.Sprintf("big k%d 100000", i))
		}
		reopenNow(t, s, round == wakeTables-1) // each round fits into one memtable, so no merge begins earlier
	}
	awaitGarbage(t, "no merge waits for space", short.Load)
	return s
}

func TestAMergeThatWaitsForSpaceDoesNotKeepDeletedRows(t *testing.T) {
	t.Parallel()
	s := startLargeMerge(t)
	defer mustClose(t, s)
	applyNext(s, "clear k")
	awaitGarbage(t, "the compaction never begins", func() bool { return !s.compactGarbage(s.Applied()) })
	awaitEmptyTables(t, s)
}

func TestClosingAbandonsAMergeThatWaitsForSpace(t *testing.T) {
	t.Parallel()
	s := startLargeMerge(t)
	first := filesLike(t, s.dir, "db-1/*.sst")[0]
	mustClose(t, s)
	if left := filesLike(t, s.dir, "db-1/*.sst"); left[0] != first || tableBytes(s.dir) > 16_000_000 {
		t.Errorf("the merge was finished, or has left its tables: %v", left)
	}
	s = mustOpen(t, s.dir, testConfig(t))
	defer mustClose(t, s)
	for i := range 150 {
		if got := len(value(t, s, fmt.Sprint("k", i))); got != 100000 {
			t.Fatalf("row %d has %d bytes", i, got)
		}
	}
}
