package block

import (
	"context"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc/file"
)

// ruin damages all blocks of a store, so that a scrub names each one that it reads.
func ruin(t *testing.T, s *Store) {
	paths, err := s.segmentFiles()
	check(t, err)
	for _, path := range paths {
		check(t, os.Truncate(path, 0))
	}
}

func TestAScrubFollowsTheDiskAndResumesAfterACrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := unsynced(Config{Dir: t.TempDir(), SegmentBytes: 3 * align})
		s := open(t, cfg)
		var ids, batched []file.BlockID
		for i := range uint64(10) {
			ids = append(ids, file.BlockID{Node: 1, Seq: i * 7 % 10})
			check(t, s.Put(ids[i], 1, []byte("x")))
		}
		end, _ := s.extent()
		first, rest := s.inDiskOrder(0, end, 5)
		second, rest := s.inDiskOrder(rest, end, 5)
		for _, e := range slices.Concat(first, second) {
			batched = append(batched, e.id)
		}
		if len(first) != 6 || rest != end || !slices.Equal(batched, ids) {
			t.Errorf("the batches are %v and %v", first, second)
		}
		ruin(t, s)
		check(t, s.Close())
		scrub := func(runs time.Duration, want []file.BlockID) {
			t.Helper()
			s := open(t, cfg)
			defer kill(s)
			ctx, cancel := context.WithTimeout(t.Context(), runs)
			defer cancel()
			var got []file.BlockID
			err := s.Scrub(ctx, 20*time.Minute, func(id file.BlockID) error { got = append(got, id); return nil })
			if !slices.Equal(got, want) || (err == nil) != (len(want) == len(ids)) {
				t.Errorf("it read %v, want %v; %v", got, want, err)
			}
		}
		scrub(7*time.Minute, ids[:4])
		scrub(21*time.Minute, slices.Concat(ids[4:], ids[:4]))
		check(t, os.WriteFile(filepath.Join(cfg.Dir, scrubName), []byte("\x00\x00\x00\x00\x02\x00\x00\x00oops"), 0o600))
		scrub(21*time.Minute, ids)
	})
}

func TestDisksAreScrubbedAtOnceAndALostOneStopsNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSet(t)
		s.put(60)
		a, b := s.find(s.a).working(), s.find(s.b).working()
		ruin(t, a.store)
		ruin(t, b.store)
		var read atomic.Int32
		done := make(chan error, 1)
		go func() {
			done <- s.Scrub(t.Context(), time.Minute, func(file.BlockID) error { read.Add(1); return nil })
		}()
		synctest.Wait()
		if read.Load() != 2 {
			t.Errorf("%d disks have begun", read.Load())
		}
		a.lose(os.ErrInvalid)
		s.must(<-done)
		if got, want := int(read.Load()), 1+b.stats().Blocks; got != want {
			t.Errorf("%d blocks were read, want %d", got, want)
		}
	})
}

func TestPagesListEachBlockOfAllDisksOnce(t *testing.T) {
	s := newTestSet(t)
	s.put(50)
	want := slices.SortedFunc(maps.Keys(s.want), file.BlockID.Compare)
	s.must(s.home.Put(want[3], 1, s.want[want[3]]))
	var after file.BlockID
	for page := range slices.Chunk(want, 7) {
		if got := s.BlocksAfter(after, 7); !slices.Equal(got, page) {
			t.Errorf("got %v, want %v", got, page)
		}
		after = page[len(page)-1]
	}
	if got := s.Blocks(); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
