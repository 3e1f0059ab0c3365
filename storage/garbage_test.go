package storage

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"missingos/srv/dc"
)

// applyNext applies one entry after the last.
func applyNext(s *Shard, lines ...string) { s.Apply([]Entry{entry(int(s.Applied())+1, lines...)}) }

// applyRows applies n commands, made from a format and a number, in entries of a thousand.
func applyRows(s *Shard, format string, n int) {
	for first := 0; first < n; first += 1000 {
		var lines []string
		for i := first; i < min(n, first+1000); i++ {
			lines = append(lines, fmt.Sprintf(format, i))
		}
		applyNext(s, lines...)
	}
}

// skippedBy counts the versions that a scan of a prefix steps over, without adding them to the shard's account.
func skippedBy(t *testing.T, s *Shard, prefix string, reverse bool) int64 {
	t.Helper()
	p, err := s.Pin()
	if err != nil {
		t.Fatal(err)
	}
	defer p.Release()
	r := p.gen.reader(p.Index)
	defer r.close()
	r.garbage = &garbage{}
	for range r.Scan(Span{Start: []byte(prefix), End: []byte(prefix + "\xff"), Reverse: reverse}) {
	}
	return r.garbage.cost.Load()
}

// openUncollected opens a shard that compacts its garbage only in compactNow.
func openUncollected(t *testing.T, cfg Config) *Shard {
	s := mustOpen(t, t.TempDir(), cfg)
	s.collector.alarm.stop()
	t.Cleanup(func() { mustClose(t, s) })
	return s
}

func compactNow(t *testing.T, s *Shard) {
	t.Helper()
	s.gen.garbage.cost.Store(1 << 40)
	awaitGarbage(t, "the compaction never begins", func() bool { return !s.compactGarbage(s.Applied()) })
}

func awaitGarbage(t *testing.T, failure string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal(failure)
		}
	}
}

// awaitCompaction waits for the first compaction of garbage. It does not scan, since a compaction gives way to readers.
func awaitCompaction(t *testing.T, s *Shard) {
	t.Helper()
	awaitGarbage(t, "nothing is compacted", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.gen.garbage.compacted > 0
	})
}

func TestDeletionsAloneGetTheirTombstonesCompacted(t *testing.T) {
	t.Parallel()
	s := mustOpen(t, t.TempDir(), testConfig(t))
	defer mustClose(t, s)
	const rows = 3 * compactionCost / deleteCost
	applyRows(s, "set k%d v", rows)
	applyNext(s, "set other 1", "clear k")
	awaitCompaction(t, s)
	awaitGarbage(t, "the tombstones stay", func() bool { return skippedBy(t, s, "k", false) == 0 })
	if value(t, s, "other") != "1" || value(t, s, "k7") != "" {
		t.Error("the state has changed")
	}
	awaitGarbage(t, "an idle shard keeps a timer", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return !s.collector.due
	})
}

func TestScansGetTheGarbageInTheirWayCompacted(t *testing.T) {
	t.Parallel()
	for name, last := range map[string]string{"tombstones": "del k%d", "old versions": "set k%d w"} {
		for _, reverse := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " reverse ", reverse), func(t *testing.T) {
				t.Parallel()
				s := mustOpen(t, t.TempDir(), testConfig(t))
				defer mustClose(t, s)
				applyRows(s, "set k%d v", 5000)
				applyRows(s, last, 5000)
				if n := skippedBy(t, s, "k", reverse); n < 5000 || s.worthCompacting() {
					t.Fatalf("a scan skips %d versions; worth compacting before any scan: %v", n, s.worthCompacting())
				}
				for !s.worthCompacting() && skippedBy(t, s, "k", reverse) > 0 {
					if err := s.View(func(r Reader) error {
						for range r.Scan(Span{Start: []byte("k"), End: []byte("l"), Reverse: reverse}) {
						}
						return nil
					}); err != nil {
						t.Fatal(err)
					}
				}
				awaitCompaction(t, s)
				awaitGarbage(t, "the garbage stays", func() bool { return skippedBy(t, s, "k", reverse) == 0 })
			})
		}
	}
}

// openLarge opens a shard with enough in its last level that new tables go to the level above.
func openLarge(t *testing.T) *Shard {
	s := openUncollected(t, testConfig(t))
	applyRows(s, "set k%d v", 2000)
	for i := range 40 {
		applyNext(s, fmt.Sprintf("big a%d 200000", i), fmt.Sprintf("big z%d 200000", i))
	}
	compactNow(t, s)
	if levels := s.gen.db.Levels(); levels[len(levels)-1].IsBaseLevel {
		t.Fatal("the shard is too small to have two levels")
	}
	return s
}

func TestGarbageIsCompactedThroughAllLevelsButNotFromUnderAHold(t *testing.T) {
	t.Parallel()
	s := openLarge(t)
	h, err := s.Hold(0, 0)
	if err != nil {
		t.Fatal(err)
	}
	held := heldStream(t, h, SnapshotFormat)
	applyNext(s, "clear k1", "set k2 new")
	want := mustHash(t, s)
	compactNow(t, s) // finds that nothing may go
	s.gen.garbage.compacted = 0
	compactNow(t, s) // takes the tombstones to the last level
	if !bytes.Equal(heldStream(t, h, SnapshotFormat), held) || skippedBy(t, s, "k", false) == 0 {
		t.Error("versions of the held state are gone")
	}
	h.Release()
	compactNow(t, s)
	if n := skippedBy(t, s, "", false); n != 0 || mustHash(t, s) != want {
		t.Errorf("a scan skips %d versions; same state: %v", n, mustHash(t, s) == want)
	}

	s.gen.garbage.cost.Store(compactionCost)
	if s.worthCompacting() {
		t.Error("a large shard is compacted for as little garbage as an empty one")
	}
}

// This fails if a new version of Badger no longer logs flattenStep.
func TestACompactionStopsBetweenMerges(t *testing.T) {
	t.Parallel()
	s := openLarge(t)
	applyNext(s, "clear k")
	want := mustHash(t, s)
	if err := s.reopen(false, 0); err != nil {
		t.Fatal(err)
	}
	merges := 0
	if err := s.gen.flatten(func() bool { merges++; return merges > 1 }); !errors.Is(err, errFlattenStopped) {
		t.Errorf("got %v after %d merges, want it stopped", err, merges)
	}
	if mustHash(t, s) != want {
		t.Error("the state has changed")
	}
	compactNow(t, s)
	if n := skippedBy(t, s, "k", false); n != 0 {
		t.Errorf("a scan skips %d versions after the next compaction", n)
	}
}

func TestAPinPutsACompactionOff(t *testing.T) {
	t.Parallel()
	s := openUncollected(t, testConfig(t))
	applyNext(s, "set k 1")
	p, err := s.Pin()
	if err != nil {
		t.Fatal(err)
	}
	defer p.Release()
	applyNext(s, "del k")
	s.gen.garbage.cost.Store(1 << 40)
	if !s.compactGarbage(s.Applied()) {
		t.Error("the compaction is not tried again")
	}
	if err := p.View(func(r Reader) error {
		if v, _ := r.Get([]byte("k")); string(v) != "1" {
			t.Errorf("the pinned state has %q", v)
		}
		return nil
	}); err != nil {
		t.Error(err)
	}
}

func TestACompactionKeepsRowsNextToATablesFirstKey(t *testing.T) {
	t.Parallel()
	s := openUncollected(t, testConfig(t))
	for i := range 30 { // every row is large enough to begin a table, and is followed by its closest neighbour
		applyNext(s, fmt.Sprintf("big k%s 200000", make([]byte, i)))
	}
	for range 2 {
		applyNext(s, "add n 1")
		want := mustHash(t, s)
		if compactNow(t, s); mustHash(t, s) != want {
			t.Fatal("the state has changed")
		}
	}
}

// Entries are applied while the compaction has the files, and the power fails before and after its steps.
func TestACompactionSurvivesPowerCuts(t *testing.T) {
	t.Parallel()
	dice := rand.New(rand.NewPCG(7, 7))
	entries, d, cfg := history(40, dice), &disk{synced: map[string][]byte{}}, testConfig(t)
	var s *Shard
	var cuts []string
	cfg.hooks.syncLogs = d.sync
	cfg.hooks.step = func(name string) error {
		if name == "flatten" {
			s.Apply(entries[s.Applied():][:10])
		}
		if name == "flatten" || name == "write checkpoint" && s.Applied() < 40 {
			cuts = append(cuts, d.cut(t, s.dir, dice))
		}
		return nil
	}
	s = openUncollected(t, cfg)
	for range 2 {
		s.Apply(entries[s.Applied():][:10])
		compactNow(t, s)
		cuts = append(cuts, d.cut(t, s.dir, dice))
	}
	want := openUncollected(t, testConfig(t))
	want.Apply(entries)
	if mustHash(t, s) != mustHash(t, want) {
		t.Error("the compacted state is wrong")
	}
	for i, dir := range cuts {
		cfg := testConfig(t)
		cfg.BootID = "boot-2"
		after := mustOpen(t, dir, cfg)
		after.Apply(entries[after.Applied():])
		if mustHash(t, after) != mustHash(t, want) {
			t.Errorf("the state is wrong after cut %d", i)
		}
		mustClose(t, after)
	}
}

func TestACompactionOfGarbageReportsDamage(t *testing.T) {
	for _, when := range []string{"before", "flatten"} {
		t.Run(when, func(t *testing.T) {
			dir := twoTables(t)
			cfg, reports := replaceable(t)
			cfg.hooks.step = func(name string) error {
				if name == when {
					flipIn(t, dir, "db-1/*.sst", damageValue(100, 2))
				}
				return nil
			}
			s := mustOpen(t, dir, cfg)
			defer mustClose(t, s)
			s.collector.alarm.stop()
			must(t, cfg.hooks.at("before"))
			if compactNow(t, s); reports.Load() == 0 {
				t.Error("the damage is not reported")
			}
			if err := readRightOrFail(t, s, 2); !errors.Is(err, dc.Corrupt) {
				t.Errorf("got %v, want damage", err)
			}
		})
	}
}

func TestReadsAndWritesGoOnBesideCompactionsOfGarbage(t *testing.T) {
	t.Parallel()
	cfg := testConfig(t)
	cfg.WriteAfter = time.Millisecond
	s := openUncollected(t, cfg)
	applyNext(s, "set k0 v")
	done := make(chan struct{})
	var others sync.WaitGroup
	defer others.Wait()
	defer close(done)
	repeat := func(fn func(i int)) {
		others.Go(func() {
			for i := 0; ; i++ {
				select {
				case <-done:
					return
				case <-time.After(time.Millisecond):
					fn(i)
				}
			}
		})
	}
	repeat(func(i int) { applyNext(s, fmt.Sprintf("del k%d", i), fmt.Sprintf("set k%d v", i+1)) })
	repeat(func(int) {
		rows := 0
		if err := s.View(func(r Reader) error {
			for range r.Scan(Span{Start: []byte("k")}) {
				rows++
			}
			return nil
		}); err != nil || rows != 1 {
			t.Errorf("a view has %d rows, want 1; %v", rows, err)
		}
	})
	for range 4 {
		must(t, s.WaitApplied(t.Context(), s.Applied()+groupStep))
		compactNow(t, s)
	}
}
