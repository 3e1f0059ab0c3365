package block

import (
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/file"
)

// openIdle opens a store that does nothing in the background.
func openIdle(t *testing.T, cfg Config) *Store {
	s := open(t, cfg)
	s.stop()
	s.running.Wait()
	t.Cleanup(func() { kill(s) })
	return s
}

func TestAnIndexThatWasUnreadableOnceCostsNoBlock(t *testing.T) {
	for _, release := range []string{"present", "older"} {
		t.Run(release, func(t *testing.T) {
			cfg, want := unsynced(Config{Dir: t.TempDir()}), contents{}
			s := openIdle(t, cfg)
			want.delete(t, s, want.put(t, s, 3, 10)[1:]...)
			check(t, s.checkpoint(true))
			freeAll(s)
			if release == "present" {
				check(t, s.active.f.punch(align, 2*align))
			}
			kill(s)
			path, index := filepath.Join(cfg.Dir, checkpointName), readFiles(t, cfg.Dir)[checkpointName]
			check(t, os.Truncate(path, 1))
			failing := cfg
			failing.fsync = func(f *os.File) error {
				if filepath.Ext(f.Name()) == ".tmp" {
					return unix.EIO
				}
				return nil
			}
			s = openIdle(t, failing)
			want.put(t, s, 1, 10)
			kill(s)
			if _, err := os.Stat(path); err == nil || release == "older" { // which leaves the file
				check(t, os.WriteFile(path, index, 0o600))
			}
			want.expect(t, openIdle(t, cfg))
		})
	}
}

func TestThePlaceOfAListedBlockIsNotUsedAgain(t *testing.T) {
	cfg, want := unsynced(Config{Dir: t.TempDir()}), contents{}
	s := openIdle(t, cfg)
	seg, err := s.reserve("", &header{shape: shape{bytes: 1}}, false, 0) // holds the stored end back
	check(t, err)
	x := want.put(t, s, 1, 5000)[0]
	check(t, s.checkpoint(true))
	check(t, seg.f.punch(2*align, align))
	kill(s)
	s = openIdle(t, cfg)
	want.put(t, s, 3, 10)
	want.delete(t, s, x)
	want.expect(t, s)
}

func TestAPutReplacesADamagedCopy(t *testing.T) {
	for _, disks := range [][]string{nil, {t.TempDir()}} {
		cfg := unsynced(Config{Dir: t.TempDir() + "/blocks", ReserveBytes: 1})
		s, data := open(t, cfg), randomBytes(1, 3*unitBytes)
		id := mustPut(t, s, data)
		check(t, s.active.f.punch(2*unitBytes, align))
		check(t, s.Close())
		set, err := OpenSet(SetConfig{Config: cfg, Disks: disks})
		check(t, err)
		check(t, set.PutOwn(id, 1, data, nil))
		if err := set.Verify(id); err != nil {
			t.Errorf("with %d further disks: %v", len(disks), err)
		}
		check(t, set.Close())
	}
}

func TestTheIndexIsRewrittenWithoutAJournal(t *testing.T) {
	cfg, want := unsynced(Config{Dir: t.TempDir()}), contents{}
	s := openIdle(t, cfg)
	check(t, os.MkdirAll(filepath.Join(cfg.Dir, journalName, "obstacle"), 0o700))
	want.delete(t, s, want.put(t, s, 3, 10)[0])
	check(t, s.checkpoint(true))
	if len(s.changes) > 0 || !s.deletedAt.IsZero() {
		t.Error("changes still wait for the journal")
	}
	kill(s)
	want.expect(t, openIdle(t, cfg))
}

func TestOpeningRemovesAnUnfinishedIndex(t *testing.T) {
	dir := writeFiles(t, map[string][]byte{checkpointTemp: {1}})
	openIdle(t, unsynced(Config{Dir: dir}))
	if readFiles(t, dir)[checkpointTemp] != nil {
		t.Error("it still takes space")
	}
}

func TestAnIndexThatCannotFitIsNotBegunAndGapsAreFreed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, want := openIdle(t, unsynced(Config{Dir: t.TempDir()})), contents{}
		for range 3 * gapBatch {
			want.delete(t, s, want.put(t, s, 2, 10)[0])
		}
		check(t, s.checkpoint(true))
		s.badIndex = true
		s.cfg.available = func(*os.File) int64 { return align }
		s.cfg.fsync = func(*os.File) error { t.Error("the disk was filled"); return unix.ENOSPC }
		s.running.Go(func() { s.keepIndex(t.Context(), nil) })
		synctest.Wait()
		if s.freeGaps() {
			t.Error("gaps wait for the next attempt")
		}
	})
}

func TestADeletionMakesRoomForItsMark(t *testing.T) {
	cfg, want := unsynced(Config{Dir: t.TempDir()}), contents{}
	cfg.writeMark = func(f *segmentFile, b []byte, at int64) (int, error) {
		if f.nextData(align, 2*align) == align {
			return 0, unix.ENOSPC
		}
		return f.WriteAt(b, at)
	}
	s := openIdle(t, cfg)
	id := want.put(t, s, 2, 5000)[0]
	check(t, s.checkpoint(true))
	want.delete(t, s, id)
	kill(s)
	want.expect(t, openIdle(t, cfg))
}

func TestAFailedReplacementHoldsNoCheckpointBack(t *testing.T) {
	cfg, data := unsynced(Config{Dir: t.TempDir()}), []byte("x")
	cfg.writeMark = func(*segmentFile, []byte, int64) (int, error) { return 0, unix.EIO }
	s := openIdle(t, cfg)
	err := s.Replace(mustPut(t, s, data), 1, data)
	if end, used := s.takeCut(false).ends[1], s.Stats().Bytes; err == nil || end != 2*align || used != align {
		t.Errorf("a checkpoint ends at %d, and %d bytes are used; %v", end, used, err)
	}
}

func TestAScrubGoesOnAfterAFailedReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSet(t)
		s.put(60)
		a, b := s.find(s.a).working(), s.find(s.b).working()
		ruin(t, a.store)
		ruin(t, b.store)
		var reports atomic.Int32
		err := s.Scrub(t.Context(), time.Minute, func(file.BlockID) error {
			if reports.Add(1) == 1 {
				return os.ErrInvalid
			}
			return nil
		})
		got, want := int(reports.Load()), a.stats().Blocks+b.stats().Blocks
		if got != want || !errors.Is(err, os.ErrInvalid) {
			t.Errorf("%d reports, want %d; %v", got, want, err)
		}
	})
}
