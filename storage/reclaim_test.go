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
