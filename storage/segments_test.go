package storage

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"missingos/srv/dc"
	"missingos/storage/segment"
)

// rolling makes entries that append to segments, begin a new one every fifth time, and drop all but the last four.
func rolling(n int, dice *rand.Rand) (all []Entry) {
	for i := 1; i <= n; i++ {
		all = append(all, entry(i, fmt.Sprintf("append %d %d", 4+i/5, 1+dice.IntN(200_000)), fmt.Sprint("drop ", i/5), "add n 1"))
	}
	return all
}

func segmentFiles(t *testing.T, dir string) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*", "*.seg"))
	must(t, err)
	return files
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// crashAfterEachEntry ends a shard after each entry, rolls among them: by a kill, which may come between files and rows, or by a power cut that leaves
// of each segment what was synced and then rubbish.
func crashAfterEachEntry(t *testing.T, syncs bool) error {
	dice := rand.New(rand.NewPCG(3, 4))
	entries, synced := rolling(32, dice), map[string]int64{}
	cfg := testConfig(t)
	cfg.hooks.syncSegment = func(path string) error {
		info, err := os.Stat(path)
		if err == nil && syncs {
			synced[filepath.Base(path)] = info.Size()
		}
		return err
	}
	open := func(dir string) *Shard {
		s := mustOpen(t, dir, cfg)
		s.reaper.stop() // the test says when
		return s
	}
	s := open(t.TempDir())
	defer func() { mustClose(t, s) }()
	for i := range entries {
		if i%4 == 3 {
			s.reap()
		}
		before := clone(t, s.dir)
		s.Apply(entries[i : i+1])
		want, dir := mustHash(t, s), clone(t, s.dir)
		for _, file := range segmentFiles(t, dir) {
			switch i % 3 {
			case 0:
				cfg.BootID = fmt.Sprint("boot-after-", i)
				must(t, errors.Join(os.Truncate(file, synced[filepath.Base(file)]), os.Truncate(file, synced[filepath.Base(file)]+int64(dice.IntN(2)))))
			case 1:
				must(t, os.Rename(file, filepath.Join(before, generationPrefix+"1", filepath.Base(file))))
				dir = before
			}
		}
		s.cfg.hooks.syncSegment = func(string) error { return nil } // its clean end is not the clone's
		mustClose(t, s)
		s = open(dir)
		applyInGroups(s, entries[s.Applied():i+1], dice)
		if got, err := s.Hash(); err != nil || fmt.Sprintf("%x", got) != want {
			return fmt.Errorf("the state differs after entry %d: %v", i+1, err)
		}
	}
	if s.reap(); len(segmentFiles(t, s.dir)) != 4 {
		t.Errorf("left: %v", segmentFiles(t, s.dir))
	}
	return nil
}

func TestSegmentsSurviveACrashAfterEachEntry(t *testing.T) {
	must(t, crashAfterEachEntry(t, true))
	if crashAfterEachEntry(t, false) == nil {
		t.Error("segments that are never synced went unnoticed")
	}
}

func TestSegmentsTravelInSnapshotsThatBreakOff(t *testing.T) {
	dice := rand.New(rand.NewPCG(1, 2))
	entries := rolling(24, dice)
	from, to := applied(t, entries[:22], dice), applied(t, nil, dice)
	s := &senders{t: t, shards: []*Shard{from, applied(t, entries[:22], dice)}, pick: func(n int) (int, int) { return n % 2, 600_000 }}
	must(t, to.Restore(t.Context(), 1, s.fetch))
	from.Apply(entries[22:])
	to.Apply(entries[22:])
	if mustHash(t, to) != mustHash(t, from) || len(s.pulls) < 3 {
		t.Errorf("differs, or came in only %d streams", len(s.pulls))
	}
}

func TestADroppedSegmentStaysForItsReaders(t *testing.T) {
	s := applied(t, []Entry{entry(1, "append 1 10")}, rand.New(rand.NewPCG(1, 2)))
	h, err := s.Hold(0, 0)
	must(t, err)
	s.Apply([]Entry{entry(2, "drop 1")})
	s.reap()
	must(t, h.WriteSnapshot(t.Context(), Pull{}, io.Discard))
	h.Release()
	s.reap()
	if _, err := s.Hold(1, 0); !errors.Is(err, dc.Stale) || len(segmentFiles(t, s.dir)) > 0 {
		t.Errorf("held a state without its segment (%v), or left %v", err, segmentFiles(t, s.dir))
	}
}

func TestEveryDamageOfASegmentIsFoundAndReported(t *testing.T) {
	cfg, reports := testConfig(t), 0
	cfg.Rotten = func(error) { reports++ }
	s := mustOpen(t, t.TempDir(), cfg)
	defer mustClose(t, s)
	s.Apply([]Entry{entry(1, "append 1 5", "append 1 5"), entry(2)})
	must(t, s.gen.segments.Close()) // or it would be read from memory
	file := segmentFiles(t, s.dir)[0]
	good, err := os.ReadFile(file)
	must(t, err)
	half := len(good) / 2
	damaged := [][]byte{nil, good[:half], make([]byte, len(good)), slices.Concat(good[half:], good[:half])}
	for bit := range 8 * len(good) {
		b := slices.Clone(good)
		b[bit/8] ^= 1 << (bit % 8)
		damaged = append(damaged, b)
	}
	h, err := s.Hold(0, 0)
	must(t, err)
	defer h.Release()
	for i, b := range damaged {
		must(t, os.WriteFile(file, b, 0o600))
		_, digest := s.Digest(t.Context(), 2)
		both := func(rd Reader) error {
			id := segment.ID{Number: 1}
			ReadSegment(rd, id, uint64(len(ReadSegment(rd, id, 0, 100))), 100)
			return nil
		}
		skimmed := s.View(func(rd Reader) error { return Skim(rd, both) })
		for _, err := range []error{digest, s.View(both), skimmed, h.WriteSnapshot(t.Context(), Pull{}, io.Discard)} {
			if !errors.Is(err, dc.Corrupt) || reports != 4*(i+1) {
				t.Fatalf("damage %d: %v, %d reports", i, err, reports)
			}
		}
	}
}
