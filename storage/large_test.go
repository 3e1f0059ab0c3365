package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
)

// largeConfig makes any shard with a table a large one.
func largeConfig(t testing.TB) Config {
	cfg := testConfig(t)
	cfg.hooks.largeBytes = 1
	return cfg
}

func TestALargeShardOpensUnverifiedAndServesNoDamage(t *testing.T) {
	dir := twoTables(t)
	mustClose(t, mustOpen(t, dir, largeConfig(t))) // leaves no suspicion
	flipIn(t, dir, "db-1/*.sst", damageValue(damageRows/2, 2))
	s := mustOpen(t, dir, largeConfig(t))
	crashed := clone(t, dir)
	s.gen.clearSuspect() // as after suspectTime
	if err := readRightOrFail(t, s, 2); !errors.Is(err, dc.Corrupt) {
		t.Errorf("reading the damaged block: %v", err)
	}
	mustClose(t, s)
	for after, dir := range map[string]string{"an early crash": crashed, "damage was found": dir} {
		if _, err := Open(dir, toy{}, largeConfig(t)); !isCorrupt(err) {
			t.Fatalf("the start after %s does not verify all blocks: %v", after, err)
		}
	}
}

func TestDamageAnywhereInALargeShardIsNeverServed(t *testing.T) {
	source := twoTables(t)
	for back := 1; ; back += 1 + back/2 { // most of the structure is at the end
		dir := clone(t, source)
		name := filesLike(t, dir, "db-1/*.sst")[1]
		fi, err := os.Stat(name)
		must(t, err)
		if back > int(fi.Size()) {
			return
		}
		flipBit(t, name, 8*(int(fi.Size())-back)+back%8)
		s, err := Open(dir, toy{}, largeConfig(t))
		if err == nil {
			err = readRightOrFail(t, s, 2)
			mustClose(t, s)
		}
		if !errors.Is(err, dc.Corrupt) {
			t.Errorf("damage %d bytes before the end: %v", back, err)
		}
	}
}

func FuzzTableEnd(f *testing.F) {
	table, err := os.ReadFile(filesLike(f, twoTables(f), "db-1/*.sst")[0])
	if err != nil {
		f.Fatal(err)
	}
	f.Add(table)
	f.Add(table[1:])
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		read, intact, _ := tableEndIntact(bytes.NewReader(b), int64(len(b)))
		if read > len(b) || !intact && tableIntact(b) {
			t.Errorf("read %d of %d bytes, intact: %v", read, len(b), intact)
		}
	})
}

func TestAShardThatBecomesLargeGrowsAndStaysOpen(t *testing.T) {
	cfg := testConfig(t)
	cfg.hooks.largeBytes, cfg.CacheBytes, cfg.MemoryBytes = 32*dc.MiB, dc.KiB, 2*dc.GiB
	var free atomic.Int64
	free.Store(100 * dc.GiB)
	cfg.hooks.freeBytes = free.Load
	s := mustOpen(t, t.TempDir(), cfg)
	defer mustClose(t, s)
	write := func(mebibytes int) {
		for range 8 * mebibytes {
			i := int(s.Applied()) + 1
			s.Apply([]Entry{entry(i, fmt.Sprintf("big k%d %d", i, 128*dc.KiB))})
		}
	}
	expectTables := func(want int64) {
		t.Helper()
		awaitGarbage(t, "the size of new tables does not change", func() bool {
			s.apply.Lock()
			defer s.apply.Unlock()
			must(t, s.wrote(int(s.cfg.MemTableBytes)))
			return s.gen.db.Opts().BaseTableSize == want
		})
	}
	write(56)
	expectTables(16 * dc.MiB) // limited by the memory
	tight := s.cfg
	tight.hooks.freeBytes = func() int64 { return 20 * dc.MiB }
	if err := tight.roomForTables(s.gen.db, forcedMergeTables); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("large tables on a nearly full disk: %v", err)
	}
	tight.ReleasableBytes = func() int64 { return 64 * dc.MiB }
	tight.Release = func(bytes int64) { tight.hooks.freeBytes = func() int64 { return bytes } }
	must(t, tight.roomForTables(s.gen.db, forcedMergeTables))
	free.Store(256 * dc.MiB)
	expectTables(tableBytesMax)
	free.Store(100 * dc.GiB)
	expectTables(16 * dc.MiB)
	db := s.gen.db
	s.gen.resize(&s.cfg, 100*dc.GiB)
	if got, want := 2*s.gen.cache.limit, int(cfg.MemoryBytes/cacheMemoryDivisor); got != want {
		t.Errorf("the cache has %d bytes, want %d", got, want)
	}
	awaitGarbage(t, "level 0 is not merged", func() bool { return !hasCompactorWork(db) })
	s.sleep()
	s.shelve()
	s.shelve()
	write(4)
	if s.gen.db != db {
		t.Error("it was reopened")
	}

	want := mustHash(t, s)
	s.gen.resize(&s.cfg, largeShardBytes)
	must(t, s.reopen(false, time.Minute)) // as a compaction of garbage does
	must(t, s.gen.flatten(func() bool { return false }))
	largest := uint32(0)
	for _, table := range s.gen.db.Tables() {
		largest = max(largest, table.OnDiskSize)
	}
	if largest < tableBytesMax*3/2 || mustHash(t, s) != want {
		t.Errorf("after a compaction the largest table has %d bytes, or the rows have changed", largest)
	}
}

func TestTheScrubOfALargeShardResumes(t *testing.T) {
	dir := twoTables(t)
	scrub := func(stop error) (tables int) {
		s := mustOpen(t, dir, largeConfig(t))
		defer mustClose(t, s)
		if err := s.gen.scrubTables(&s.cfg, func(int) error { tables++; return stop }); !errors.Is(err, stop) {
			t.Fatal(err)
		}
		return tables
	}
	if got := [...]int{scrub(context.Canceled), scrub(nil), scrub(nil)}; got != [...]int{1, 1, 2} {
		t.Errorf("an interrupted pass, its rest and the next read %v tables", got)
	}
}

func TestATransferTellsItsTimeLeftAndItsStall(t *testing.T) {
	dice := rand.New(rand.NewPCG(1, 2))
	stream := streamOf(t, applied(t, noisy(40, dice), dice), 1) // zstd's shared decoder cannot be used in a bubble
	synctest.Test(t, func(t *testing.T) {
		var p transferProgress
		p.note(7, phaseReceiving, 500, 1000) // resumed
		time.Sleep(time.Minute)
		p.note(7, phaseReceiving, 600, 1000)
		if p.left() != 4*time.Minute {
			t.Errorf("%v are left, want 4m", p.left())
		}

		cfg := testConfig(t)
		cfg.ShelveAfter = time.Hour // Badger stays closed
		s := mustOpen(t, t.TempDir(), cfg)
		defer mustClose(t, s)
		broken := func(context.Context, Pull) (io.ReadCloser, error) { return nil, io.ErrClosedPipe }
		for _, fetch := range []Fetch{sending(stream[:len(stream)/2]), broken, broken} {
			if s.Restore(t.Context(), 1, fetch) == nil {
				t.Fatal("half a state was restored")
			}
			time.Sleep(time.Minute)
		}
		if got := s.Transfer(); got.Index != 40 || got.Stalled < 2*time.Minute {
			t.Errorf("two minutes after the first rereading: %+v", got)
		}
	})
	s := mustOpen(t, t.TempDir(), testConfig(t))
	defer mustClose(t, s)
	must(t, s.Restore(t.Context(), 1, sending(stream)))
	if got := s.Transfer(); got != (Transfer{}) {
		t.Errorf("after the end: %+v", got)
	}
}

func TestRepeatedWorkOfATransferCountsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p transferProgress
		p.note(7, phaseReceiving, 500, 1000)
		for _, want := range []time.Duration{0, time.Minute} {
			time.Sleep(time.Minute)
			if p.note(7, phaseRereading, 100, 1000); time.Since(p.advanced) != want {
				t.Errorf("rereading: stalled for %v, want %v", time.Since(p.advanced), want)
			}
		}
		for i, want := range []time.Duration{0, 2 * time.Minute} {
			if p.note(dc.Index(8+i), phaseReceiving, 400, 1000); p.repeating() != want {
				t.Errorf("restart %d: repeating for %v, want %v", i+1, p.repeating(), want)
			}
		}
	})
}

func TestDamageInAHibernatedLargeShardLeavesAMark(t *testing.T) {
	dir, cfg := twoTables(t), testConfig(t)
	cfg.ShelveAfter = time.Hour
	s := mustOpen(t, dir, cfg)
	awaitGarbage(t, "it does not hibernate", func() bool { s.shelve(); return s.Stats().Shelved })
	mustClose(t, s)
	cfg.hooks.largeBytes = 1
	s = mustOpen(t, dir, cfg)
	defer mustClose(t, s)
	s.gen.condemn(corrupt("", "found by a scrub"))
	if !s.Stats().Shelved || len(filesLike(t, dir, "db-1/"+suspectFile)) != 1 {
		t.Error("the shard is open, or has no mark")
	}
}
