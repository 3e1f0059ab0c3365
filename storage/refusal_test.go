package storage

import (
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/table"
)

func reopenNow(t *testing.T, s *Shard, awake bool) {
	s.apply.Lock()
	defer s.apply.Unlock()
	must(t, s.reopen(awake, time.Minute))
}

func TestADamagedReplicaStopsIfWritesWouldWaitForItsMerge(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cfg, _ := replaceable(t)
	var stopped atomic.Bool
	cfg.Fatal, cfg.hooks.mergeRetry = func(error) { stopped.Store(true) }, time.Millisecond
	s := mustOpen(t, dir, cfg)
	for round := 1; round <= badger.DefaultOptions("").NumLevelZeroTablesStall; round++ {
		s.Apply([]Entry{damageEntry(round)})
		reopenNow(t, s, false)
	}
	must(t, s.Checkpoint())
	merges.Lock() // no merge ends before the damage is there
	reopenNow(t, s, true)
	flipIn(t, dir, "db-1/*.sst", damageValue(damageRows/2, 1))
	merges.Unlock()
	awaitGarbage(t, "the shard goes on with a full level 0 that cannot be merged", stopped.Load)
	mustClose(t, s)
	if _, err := Open(dir, toy{}, testConfig(t)); !isCorrupt(err) {
		t.Errorf("the next start: %v", err)
	}
}

func TestRefusedMergesStopTheShardOnlyIfTheyLeaveFiles(t *testing.T) {
	t.Parallel()
	dir := twoTables(t)
	cfg, _ := soleReplica(t)
	var stopped atomic.Bool
	cfg.Fatal = func(error) { stopped.Store(true) }
	s := mustOpen(t, dir, cfg)
	const attempts = 20
	refuseMerges := func() {
		for range attempts {
			if s.gen.flatten(func() bool { return false }) == nil {
				t.Fatal("the merge was not refused")
			}
		}
	}
	unblock := blockTables(t, s, 0, attempts) // as on a disk without room for another file
	refuseMerges()
	unblock()
	if stopped.Load() {
		t.Fatal("the shard was stopped although a restart would free nothing")
	}
	for i := range uint64(attempts) { // as when a table is created but cannot be mapped
		must(t, os.WriteFile(table.NewFilename(3+attempts+i, s.gen.path), nil, 0o600))
	}
	refuseMerges()
	if !stopped.Load() {
		t.Error("the files pile up")
	}
	mustClose(t, s)
	s = mustOpen(t, dir, testConfig(t))
	defer mustClose(t, s)
	must(t, readRightOrFail(t, s, 2))
	if names := filesLike(t, dir, "db-1/*.sst"); len(names) != 2 {
		t.Errorf("the tables after a restart: %v", names)
	}
}

func TestThePauseAfterARefusedMergeGrowsButDoesNotDelayClosing(t *testing.T) {
	t.Parallel()
	cfg := testConfig(t)
	must(t, cfg.setDefaults())
	db, err := openManaged(badgerOptions(t.TempDir(), &cfg, true))
	must(t, err)
	expect := func(seconds ...time.Duration) {
		synctest.Test(t, func(t *testing.T) {
			for _, want := range seconds {
				began := time.Now()
				db.Opts().Logger.(*badgerLog).refused(syscall.ENOSPC, 0)
				if got := time.Since(began); got != want*time.Second {
					t.Errorf("paused for %v, want %v", got, want*time.Second)
				}
			}
		})
	}
	expect(1, 2, 4, 8, 16, 32, 64, 128, 256, 256, 256)
	must(t, db.Close())
	expect(1)
}
