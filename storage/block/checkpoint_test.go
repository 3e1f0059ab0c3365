package block

import (
	"bytes"
	"hash/crc32"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// unsynced saves a test the waits for the disk.
func unsynced(cfg Config) Config {
	cfg.fdatasync, cfg.fsync = func(int) error { return nil }, func(*os.File) error { return nil }
	return cfg
}

// kill ends a store without a sync or a checkpoint.
func kill(s *Store) {
	s.stop()
	s.running.Wait()
	_ = s.files.close()
}

func freeAll(s *Store) {
	for more := true; more; {
		more = s.freeGaps()
	}
}

func readFiles(t *testing.T, dir string) map[string][]byte {
	entries, err := os.ReadDir(dir)
	check(t, err)
	files := map[string][]byte{}
	for _, e := range entries {
		files[e.Name()], err = os.ReadFile(filepath.Join(dir, e.Name()))
		check(t, err)
	}
	return files
}

func writeFiles(t *testing.T, files map[string][]byte) string {
	dir := t.TempDir()
	for name, b := range files {
		check(t, os.WriteFile(filepath.Join(dir, name), b, 0o600))
	}
	return dir
}

// contents is what a store should hold. A deleted block has nil.
type contents map[file.BlockID][]byte

func (c contents) put(t *testing.T, s *Store, n, size int) (ids []file.BlockID) {
	for range n {
		data := randomBytes(uint64(len(c)), size)
		id := mustPut(t, s, data)
		c[id], ids = data, append(ids, id)
	}
	return ids
}

func (c contents) delete(t *testing.T, s *Store, ids ...file.BlockID) {
	check(t, s.Delete(ids))
	for _, id := range ids {
		c[id] = nil
	}
}

func (c contents) expect(t *testing.T, s *Store) {
	t.Helper()
	for id, want := range c {
		if want == nil {
			wantKind(t, s.Verify(id), dc.NotFound)
		} else {
			mustRead(t, s, id, want)
		}
	}
}

func TestACheckpointWritesOnlyTheChangesAndSavesTheScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, want := unsynced(Config{Dir: t.TempDir(), SegmentBytes: 64 * dc.KiB}), contents{}
		s := open(t, cfg)
		old := want.put(t, s, 300, 10)
		check(t, s.checkpoint(true))
		index := readFiles(t, cfg.Dir)[checkpointName]
		want.put(t, s, 3, 10)
		want.delete(t, s, old[0])
		time.Sleep(deletionsWait + 2*syncEvery)
		now := readFiles(t, cfg.Dir)
		if !bytes.Equal(now[checkpointName], index) || len(now[journalName]) > 5*entryBytes {
			t.Errorf("INDEX was rewritten for 4 changes, or the journal's %d bytes are too many", len(now[journalName]))
		}
		for range 3 {
			kill(s)
			s = open(t, cfg)
			if scanned, blocks := len(s.changes), s.Stats().Blocks; scanned > 0 || blocks != 302 {
				t.Errorf("%d blocks, of which %d were scanned", blocks, scanned)
			}
		}
		want.expect(t, s)
		check(t, s.Close())
	})
}

func TestTheStoreServesWhileItsIndexIsWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, want := unsynced(Config{Dir: t.TempDir()}), contents{}
		meanwhile := func() {}
		cfg.fsync = func(*os.File) error { meanwhile(); return nil }
		s := open(t, cfg)
		ids := want.put(t, s, 10, 5000)
		// This record is still being written, and so lies between those of the index.
		data := randomBytes(99, 5000)
		slow := header{magic: magicLive, salt: s.salt, shape: shape{bytes: 5000}, id: s.NewID(), sums: file.Sum(0, data)}
		seg, err := s.reserve("", &slow, false, 0)
		check(t, err)
		check(t, seg.write(&slow, data))
		want.put(t, s, 1, 5000)
		meanwhile = func() {
			want.delete(t, s, ids[0])
			ids = append(ids[1:], want.put(t, s, 1, 5000)...)
			check(t, s.Sync())
			want.expect(t, s)
		}
		check(t, s.checkpoint(true))
		freeAll(s)
		check(t, s.settle("", &slow, seg, nil, false))
		want[slow.id] = data
		check(t, s.checkpoint(false))
		kill(s)
		s = open(t, unsynced(cfg))
		defer s.Close()
		want.expect(t, s)
	})
}

func TestADamagedIndexFileCostsNoBlock(t *testing.T) {
	cfg, want := unsynced(Config{Dir: t.TempDir(), SegmentBytes: 32 * dc.KiB}), contents{}
	s := open(t, cfg)
	for _, rewrite := range []bool{true, false, false} {
		want.delete(t, s, want.put(t, s, 3, 5000)[1])
		check(t, s.checkpoint(rewrite))
		freeAll(s)
	}
	kill(s)
	intact := readFiles(t, cfg.Dir)
	for _, name := range []string{checkpointName, journalName} {
		for at := 0; at < len(intact[name]); at += 15 {
			flipped := bytes.Clone(intact[name])
			flipped[at] ^= 0x80
			for _, damaged := range [][]byte{flipped, flipped[:at]} {
				files, want := maps.Clone(intact), maps.Clone(want)
				files[name] = damaged
				cfg.Dir = writeFiles(t, files)
				for range 2 {
					s := open(t, cfg)
					want.expect(t, s)
					want.put(t, s, 1, 100)
					check(t, s.checkpoint(false))
					kill(s)
				}
			}
		}
	}
}

// Such a release counts its opening, and neither reads nor writes the journal.
func TestTheJournalIsIgnoredAfterAnOlderReleaseHasRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, want := unsynced(Config{Dir: t.TempDir()}), contents{}
		s := open(t, cfg)
		ids := want.put(t, s, 2, 5000)
		check(t, s.checkpoint(false))
		kill(s)
		spoil(t, cfg.Dir, recordBytes(5000)+1000) // a scan cuts this record off, and the next one takes its place
		want[ids[1]] = nil
		journal := filepath.Join(cfg.Dir, journalName)
		check(t, os.Rename(journal, journal+".unseen"))
		s = open(t, cfg)
		want.put(t, s, 1, 5000)
		kill(s)
		check(t, os.Rename(journal+".unseen", journal))
		s = open(t, cfg)
		defer s.Close()
		want.expect(t, s)
	})
}

func TestAnUnsortedIndexOfAnOlderReleaseIsReadAndReplaced(t *testing.T) {
	for mark, size := range map[uint32]int{checkpointMark: plainEntryBytes, checkpointCompressed: entryBytes} {
		cfg, want := unsynced(Config{Dir: t.TempDir()}), contents{}
		s := open(t, cfg)
		want.put(t, s, 600, 10)
		check(t, s.Close())
		sorted := readFiles(t, cfg.Dir)[checkpointName]
		b := append(le.AppendUint32(nil, mark), sorted[4:len(sorted)-crc32.Size-len(want)*entryBytes]...)
		for id := range want {
			p, _ := s.find(id)
			b = append(b, appendEntry(nil, entry{id, p})[:size]...)
		}
		b = le.AppendUint32(b, crc32.Checksum(b, castagnoli))
		check(t, os.WriteFile(filepath.Join(cfg.Dir, checkpointName), b, 0o600))
		cfg.fdatasync = func(int) error { t.Error("a segment was scanned"); return nil }
		s = open(t, cfg)
		want.expect(t, s)
		check(t, s.Close())
		if !bytes.Equal(readFiles(t, cfg.Dir)[checkpointName], sorted) {
			t.Error("the next opening must sort it again")
		}
	}
}

func TestTheNumberOfALostSegmentIsNotUsedAgain(t *testing.T) {
	cfg, want := unsynced(Config{Dir: t.TempDir(), SegmentBytes: align}), contents{}
	s := open(t, cfg)
	want[want.put(t, s, 2, 10)[1]] = nil
	check(t, s.Close())
	check(t, os.Remove(filepath.Join(cfg.Dir, segmentName(2))))
	s = open(t, cfg)
	want.put(t, s, 1, 10)
	kill(s)
	s = open(t, cfg)
	defer s.Close()
	want.expect(t, s)
}

func TestTheLastPagesOfDeletedBlocksComeBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, want := unsynced(Config{Dir: t.TempDir()}), contents{}
		s := open(t, cfg)
		churn := func(rounds int) {
			for range rounds {
				want.delete(t, s, want.put(t, s, leastChanges/100, 10)[1:]...)
			}
		}
		expectFreed := func() {
			t.Helper()
			time.Sleep(2 * syncEvery)
			var st unix.Stat_t
			check(t, unix.Stat(filepath.Join(cfg.Dir, segmentName(1)), &st))
			if used, live := st.Blocks*512, s.Stats().Bytes; used > 2*live {
				t.Errorf("records of %d bytes take %d", live, used)
			}
		}
		churn(70)
		expectFreed()
		churn(10) // too few for a rewrite
		check(t, s.Close())
		s = open(t, cfg)
		expectFreed()
		kill(s)
		check(t, os.Remove(filepath.Join(cfg.Dir, checkpointName))) // a scan finds its way through the holes
		s = open(t, cfg)
		defer s.Close()
		want.expect(t, s)
	})
}

func TestFewSegmentsStayOpen(t *testing.T) {
	cfg := unsynced(Config{Dir: t.TempDir() + "/disk", SegmentBytes: 4 * align, maxOpen: 3})
	s := open(t, cfg)
	check(t, os.Rename(cfg.Dir, cfg.Dir+"-away")) // segments are not opened by their paths
	check(t, os.Mkdir(cfg.Dir, 0o700))
	var users sync.WaitGroup
	wants := []contents{{}, {}, {}, {}}
	for _, want := range wants {
		users.Go(func() {
			for i := range 30 {
				want.delete(t, s, want.put(t, s, 3, 5000)[1:]...)
				check(t, s.checkpoint(i%7 == 0))
				freeAll(s)
				want.expect(t, s)
			}
		})
	}
	users.Wait()
	mustPut(t, s, []byte("last"))
	check(t, s.Sync())
	s.stop()
	s.running.Wait()
	if len(s.files.open) > cfg.maxOpen || len(s.unsynced) != 1 {
		t.Errorf("of %d segments, %d are open and Sync visits %d", len(s.segments), len(s.files.open), len(s.unsynced))
	}
	kill(s)
	cfg.Dir += "-away"
	s = open(t, cfg)
	defer s.Close()
	for _, want := range wants {
		want.expect(t, s)
	}
}

func TestALackOfDescriptorsIsNoDamage(t *testing.T) {
	s := open(t, unsynced(Config{Dir: t.TempDir(), SegmentBytes: align, maxOpen: 1}))
	defer s.Close()
	id := contents{}.put(t, s, 2, 10)[0]
	check(t, s.Sync())
	var limit unix.Rlimit
	check(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &limit))
	check(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max}))
	err := s.Verify(id)
	check(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &limit))
	wantKind(t, err, dc.Unavailable)
	check(t, s.Verify(id))
}

func TestABlockThatWasDeletedJustBeforeACrashCanBePutAgain(t *testing.T) {
	for _, disks := range [][]string{nil, {t.TempDir()}} {
		cfg := unsynced(Config{Dir: t.TempDir() + "/blocks", ReserveBytes: 1})
		s, data := open(t, cfg), []byte("again")
		id := mustPut(t, s, data)
		check(t, s.checkpoint(false))
		check(t, s.Delete([]file.BlockID{id}))
		kill(s)
		set, err := OpenSet(SetConfig{Config: cfg, Disks: disks})
		check(t, err)
		check(t, set.PutOwn(id, 1, data, nil))
		if err := set.Verify(id); err != nil {
			t.Errorf("with %d further disks: %v", len(disks), err)
		}
		check(t, set.Close())
	}
}
