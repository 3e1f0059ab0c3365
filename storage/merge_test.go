package storage

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dgraph-io/badger/v4/table"

	"missingos/srv/dc"
)

// blockTables takes the names of the next tables, so that Badger cannot create them.
func blockTables(t *testing.T, s *Shard, skip, count int) (unblock func()) {
	var last uint64
	for _, info := range s.gen.db.Tables() {
		last = max(last, info.ID)
	}
	var names []string
	for i := range count {
		names = append(names, table.NewFilename(last+uint64(1+skip+i), s.gen.path))
		must(t, os.Mkdir(names[i], 0o700))
	}
	return func() {
		for _, name := range names {
			must(t, os.Remove(name))
		}
	}
}

// refusals counts the logged merges that could not create their tables.
type refusals struct{ atomic.Int32 }

func (r *refusals) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "new tables could be created") {
		r.Add(1)
	}
	return len(line), nil
}

// soleReplica configures a shard that nobody could rebuild.
func soleReplica(t *testing.T) (Config, *refusals) {
	cfg, refused := testConfig(t), new(refusals)
	cfg.Log, cfg.hooks.mergeRetry = slog.New(slog.NewTextHandler(refused, nil)), time.Millisecond
	return cfg, refused
}

func TestAMergeThatCannotCreateOneOfItsTablesLosesNothing(t *testing.T) {
	t.Parallel()
	cfg, refused := soleReplica(t)
	s := openUncollected(t, cfg)
	const rows = 50 // of 100 kB: two tables
	value := strings.Repeat("v", 100_000)
	for i := 1; i <= rows; i++ {
		s.Apply([]Entry{entry(i, fmt.Sprintf("set row%d %s", i, value))})
	}
	var unblock func()
	s.cfg.hooks.step = func(name string) error {
		if name == "flatten" && unblock == nil {
			unblock = blockTables(t, s, 1, 1)
		}
		return nil
	}
	for _, wantLevel0 := range []bool{true, false} {
		compactNow(t, s)
		must(t, s.View(func(r Reader) error {
			for i := 1; i <= rows; i++ {
				if got, _ := r.Get(fmt.Appendf(nil, "row%d", i)); string(got) != value {
					t.Fatalf("row %d has %d bytes", i, len(got))
				}
			}
			return nil
		}))
		if got := s.gen.db.Levels()[0].NumTables > 0; got != wantLevel0 || refused.Load() == 0 {
			t.Fatalf("tables in level 0: %v, want %v; %d refusals", got, wantLevel0, refused.Load())
		}
		if wantLevel0 {
			unblock()
		}
	}
}

func TestBadgersCompactorsLoseNothingWhileTheyCannotCreateTables(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cfg, refused := soleReplica(t)
	s := mustOpen(t, dir, cfg)
	for round := 1; round <= wakeTables; round++ {
		s.Apply([]Entry{damageEntry(round)})
		reopenNow(t, s, false)
	}
	must(t, s.Checkpoint())
	// Badger removes unknown tables when it opens, so the name is taken afterwards, while merges are held up.

	merges.Lock()
	reopenNow(t, s, true)
	unblock := blockTables(t, s, 0, 1)
	merges.Unlock()
	awaitGarbage(t, "the tables are never merged", func() bool { return s.gen.db.Levels()[0].NumTables == 0 })
	must(t, readRightOrFail(t, s, wakeTables))
	unblock()
	mustClose(t, s)
	s = mustOpen(t, dir, cfg)
	defer mustClose(t, s)
	must(t, readRightOrFail(t, s, wakeTables))
	if refused.Load() != 1 {
		t.Errorf("%d merges were refused, want 1", refused.Load())
	}
}

func TestAMergeOfADamagedTableKeepsItsInputs(t *testing.T) {
	t.Parallel()
	source := twoTables(t)
	content, err := os.ReadFile(filesLike(t, source, "db-1/*.sst")[1])
	must(t, err)
	end := blockEnds(content)[1]
	for what, at := range map[string]int{"a row": end - 1000, "the length of a checksum": end - 4} {
		dir := clone(t, source)
		cfg, reports := replaceable(t)
		cfg.hooks.mergeRetry = time.Millisecond
		s := mustOpen(t, dir, cfg)
		name := filesLike(t, dir, "db-1/*.sst")[1]
		flipBit(t, name, 8*at)
		if err := s.gen.flatten(func() bool { return false }); !errors.Is(err, dc.Corrupt) || reports.Load() == 0 {
			t.Errorf("%s: %v, %d reports", what, err, reports.Load())
		}
		mustClose(t, s)
		flipBit(t, name, 8*at)
		s = mustOpen(t, dir, cfg)
		must(t, readRightOrFail(t, s, 2))
		mustClose(t, s)
	}
}

func TestAFailedWriteToTheManifestStopsTheShard(t *testing.T) {
	t.Parallel()
	dir, cfg := twoTables(t), testConfig(t)
	var stopped atomic.Int32
	cfg.Fatal = func(error) { stopped.Add(1) }
	s := mustOpen(t, dir, cfg)
	manifest := filesLike(t, dir, "db-1/MANIFEST")[0]
	readOnly, err := os.Open(manifest)
	must(t, err)
	defer readOnly.Close()
	redirectWrites(t, manifest, readOnly)
	if err := s.gen.flatten(func() bool { return false }); err == nil || stopped.Load() == 0 {
		t.Errorf("got %v, and the shard was stopped %d times", err, stopped.Load())
	}
	mustClose(t, s)
	s = mustOpen(t, dir, testConfig(t))
	defer mustClose(t, s)
	must(t, readRightOrFail(t, s, 2))
}
