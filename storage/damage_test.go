package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/dgraph-io/badger/v4"

	"missingos/srv/dc"
)

const damageRows = 200

func damageKey(i int) string { return fmt.Sprintf("key%04d", i) }

func damageValue(i, round int) string { return fmt.Sprintf("round%d-row%04d-%080d", round, i, 0) }

// damageEntry overwrites all rows.
func damageEntry(round int) Entry {
	var lines []string
	for i := range damageRows {
		lines = append(lines, "set "+damageKey(i)+" "+damageValue(i, round))
	}
	return entry(round, lines...)
}

// twoTables makes a closed shard with an old version of each row in one table and the current version in another.
func twoTables(t testing.TB) (dir string) {
	dir = t.TempDir()
	for round := 1; round <= 2; round++ {
		s := mustOpen(t, dir, testConfig(t))
		s.Apply([]Entry{damageEntry(round)})
		mustClose(t, s)
	}
	return dir
}

func filesLike(t testing.TB, dir, pattern string) []string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil || len(names) == 0 {
		t.Fatalf("no file like %s: %v", pattern, err)
	}
	return names
}

// flipBit changes a file in place, as a process that has it mapped sees it.
func flipBit(t testing.TB, name string, bit int) {
	t.Helper()
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	b := []byte{0}
	if err == nil {
		_, err = f.ReadAt(b, int64(bit/8))
		b[0] ^= 1 << (bit % 8)
		_, written := f.WriteAt(b, int64(bit/8))
		err = errors.Join(err, written, f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// flipIn damages the first byte of text in the file that has it.
func flipIn(t *testing.T, dir, pattern, text string) {
	t.Helper()
	for _, name := range filesLike(t, dir, pattern) {
		content, err := os.ReadFile(name)
		must(t, err)
		if at := bytes.Index(content, []byte(text)); at >= 0 {
			flipBit(t, name, 8*at)
			return
		}
	}
	t.Fatalf("no file has %q", text)
}

// readRightOrFail reads all rows by key and by scans. A wrong answer fails the test; errors are returned.
func readRightOrFail(t *testing.T, s *Shard, round int) error {
	t.Helper()
	scan := func(reverse bool) error {
		return s.View(func(r Reader) error {
			n := 0
			for key, value := range r.Scan(Span{Start: []byte("k"), End: []byte("l"), Reverse: reverse}) {
				i := n
				if n++; reverse {
					i = damageRows - n
				}
				if string(key) != damageKey(i) || string(value) != damageValue(i, round) {
					t.Fatalf("row %d of a scan is %q = %q", i, key, value)
				}
			}
			if n != damageRows {
				t.Fatalf("a scan found %d rows, want %d", n, damageRows)
			}
			return nil
		})
	}
	get := func() error {
		return s.View(func(r Reader) error {
			for i := range damageRows {
				if got, _ := r.Get([]byte(damageKey(i))); string(got) != damageValue(i, round) {
					t.Fatalf("row %d is %q", i, got)
				}
			}
			return nil
		})
	}
	if rand.N(2) == 0 { // only the first to meet the damage has to find it
		return errors.Join(get(), scan(false), scan(true))
	}
	return errors.Join(scan(rand.N(2) == 0), get())
}

func TestEveryBitOfATableIsVerified(t *testing.T) {
	table, err := os.ReadFile(filesLike(t, twoTables(t), "db-1/*.sst")[0])
	must(t, err)
	if !tableIntact(table) {
		t.Fatal("a good table is refused")
	}
	for at := range table {
		table[at] ^= 1 << (at % 8)
		if tableIntact(table) {
			t.Fatalf("damage at byte %d of %d is not found", at, len(table))
		}
		table[at] ^= 1 << (at % 8)
	}
}

func TestDamageOfAStoppedShardIsNeverServed(t *testing.T) {
	source := twoTables(t)
	s := mustOpen(t, source, testConfig(t))
	s.Apply([]Entry{damageEntry(3)})
	must(t, s.Checkpoint())
	killed := clone(t, source)
	mustClose(t, s)
	dice := rand.New(rand.NewPCG(1, 2))
	walk(t, killed, func(rel string, _ os.FileInfo, content []byte) {
		used := len(trimZeros(content))
		for range min(used, 3) {
			dir, bit := t.TempDir(), dice.IntN(8*used)
			copyTree(t, killed, dir)
			flipBit(t, filepath.Join(dir, rel), bit)
			s, err := Open(dir, toy{}, testConfig(t))
			if _, fault := errors.AsType[*Fault](err); fault || errors.Is(err, dc.Corrupt) {
				filesLike(t, dir, "db-1/*.sst") // the evidence is kept
				continue
			}
			if err != nil {
				t.Fatalf("bit %d of %s: %v is not reported as damage", bit, rel, err)
			}
			must(t, readRightOrFail(t, s, 3))
			mustClose(t, s)
		}
	})
}

func TestEveryBitOfTheSmallFilesIsHarmlessOrFound(t *testing.T) {
	dir := twoTables(t)
	path := filepath.Join(dir, "db-1")
	for name, read := range map[string]func() (string, error){
		"CURRENT":       func() (string, error) { return readCurrent(dir) },
		"db-1/MANIFEST": func() (string, error) { m, err := listTables(path); return fmt.Sprint(m), err },
		"db-1/CHECKPOINT": func() (string, error) {
			r, err := readCheckpoint(path)
			return r.sum(), err
		},
	} {
		name = filepath.Join(dir, name)
		want, err := read()
		must(t, err)
		fi, err := os.Stat(name)
		must(t, err)
		for bit := range 8 * int(fi.Size()) {
			flipBit(t, name, bit)
			if got, err := read(); got != want && !errors.Is(err, dc.Corrupt) {
				t.Errorf("bit %d of %s: got %q, %v, want %q", bit, name, got, err, want)
			}
			flipBit(t, name, bit)
		}
	}
}

func TestDamageOfAnOlderMemtableLogLeavesNoHole(t *testing.T) {
	// Two logs, as a kill leaves them while the older one is being written to a table.
	dir := t.TempDir()
	s := mustOpen(t, dir, testConfig(t))
	s.Apply([]Entry{damageEntry(1)})
	older, err := os.ReadFile(filesLike(t, dir, "db-1/*.mem")[0])
	must(t, err)
	mustClose(t, s)
	s = mustOpen(t, dir, testConfig(t))
	s.Apply([]Entry{entry(2, "set other 1")})
	must(t, s.Checkpoint())
	killed := clone(t, dir)
	mustClose(t, s)
	path := filepath.Join(killed, "db-1")
	must(t, writeSparse(filepath.Join(path, "00000.mem"), older))
	must(t, errors.Join(verifyLogs(path, 2, false), verifyLogs(path, 2, true)))
	flipIn(t, path, "00000.mem", damageValue(7, 1))
	for _, boot := range []string{"boot-1", "boot-2"} {
		cfg := testConfig(t)
		cfg.BootID = boot
		if _, err := Open(killed, toy{}, cfg); !errors.Is(err, dc.Corrupt) {
			t.Fatalf("%s: got %v, want damage", boot, err)
		}
	}
	must(t, verifyLogs(path, 1, true)) // a power cut may tear what came after the checkpoint
}

// replaceable is the configuration of a shard that has other replicas; reports counts the calls for help.
func replaceable(t *testing.T) (cfg Config, reports *atomic.Int32) {
	cfg, reports = testConfig(t), new(atomic.Int32)
	cfg.Rotten = func(error) { reports.Add(1) }
	cfg.Replace = func(error) bool { reports.Add(1); return true }
	return cfg, reports
}

func TestDamageOfAnOpenTableIsNeverServed(t *testing.T) {
	source := twoTables(t)
	table, err := os.ReadFile(filesLike(t, source, "db-1/*.sst")[1])
	must(t, err)
	row := bytes.Index(table, []byte(damageValue(100, 2)))
	for at := row - 24; at <= row; at += 2 { // the row's header, key, version, flags and value
		dir := clone(t, source)
		cfg, reports := replaceable(t)
		s := mustOpen(t, dir, cfg)
		flipBit(t, filesLike(t, dir, "db-1/*.sst")[1], 8*at+at%8)
		if err := readRightOrFail(t, s, 2); !errors.Is(err, dc.Corrupt) || reports.Load() == 0 {
			t.Errorf("byte %d: %v, %d reports", at, err, reports.Load())
		}
		mustClose(t, s)
	}
}

func TestAShardThatMeetsDamageWaitsToBeRestored(t *testing.T) {
	source := twoTables(t)
	good := mustOpen(t, clone(t, source), testConfig(t))
	defer mustClose(t, good)
	var snapshot bytes.Buffer
	h, err := good.Hold(0, 0)
	must(t, err)
	must(t, h.WriteSnapshot(t.Context(), Pull{}, &snapshot))
	h.Release()
	hibernate := func(s *Shard) {
		s.apply.Lock()
		defer s.apply.Unlock()
		_, err := s.putAway()
		must(t, err)
	}
	for name, meet := range map[string]func(*Shard) error{
		"apply": func(s *Shard) error {
			results := s.Apply([]Entry{entry(4, "set a 1"), entry(5, "add "+damageKey(100)+" 1")})
			if err := results[0][0].Err; dc.KindOf(err) != dc.Unavailable || s.Applied() != 3 {
				t.Errorf("an entry that was not committed got %v; applied %d", err, s.Applied())
			}
			return results[1][0].Err
		},
		"digest": func(s *Shard) error { _, err := s.Digest(t.Context(), 3); return err },
		"snapshot": func(s *Shard) error {
			h, err := s.Hold(0, 0)
			must(t, err)
			defer h.Release()
			return h.WriteSnapshot(t.Context(), Pull{}, io.Discard)
		},
		"scrub":            func(s *Shard) error { return s.Scrub(t.Context()) },
		"hibernated scrub": func(s *Shard) error { hibernate(s); return s.Scrub(t.Context()) },
		"waking":           func(s *Shard) error { hibernate(s); return s.Ready() },
	} {
		dir := clone(t, source)
		cfg, reports := replaceable(t)
		s := mustOpen(t, dir, cfg)
		s.Apply([]Entry{entry(3)})
		must(t, s.Scrub(t.Context()))
		flipIn(t, dir, "db-1/*.sst", damageValue(100, 2))
		if err := meet(s); err == nil || reports.Load() == 0 {
			t.Errorf("%s: %v, %d reports", name, err, reports.Load())
		}
		if err := s.Apply([]Entry{entry(6, "set b 1")})[0][0].Err; dc.KindOf(err) != dc.Unavailable {
			t.Errorf("%s: a later entry got %v", name, err)
		}
		must(t, s.Restore(t.Context(), 2, func(context.Context, Pull) (io.ReadCloser, error) {
			return io.NopCloser(bytes.NewReader(snapshot.Bytes())), nil
		}))
		must(t, readRightOrFail(t, s, 2))
		mustClose(t, s)
	}
}

func TestAScrubTakesAnIOErrorForDamageThatMayPass(t *testing.T) {
	dir := twoTables(t)
	cfg, reports := replaceable(t)
	s := mustOpen(t, dir, cfg)
	defer mustClose(t, s)
	name := filesLike(t, dir, "db-1/*.sst")[0]
	must(t, os.Rename(name, name+".away"))
	must(t, os.Symlink("/proc/self/mem", name)) // reading address 0 gives EIO
	if err := s.Scrub(t.Context()); !errors.Is(err, dc.Corrupt) || reports.Load() == 0 {
		t.Errorf("got %v after %d reports, want reported damage", err, reports.Load())
	}
	if s.Verify(t.Context()) == nil {
		t.Error("an unreadable table is verified")
	}
	must(t, os.Rename(name+".away", name))
	must(t, s.Verify(t.Context()))
}

func TestCompactionDoesNotHideDamage(t *testing.T) {
	dir := twoTables(t)
	cfg, reports := replaceable(t)
	s := mustOpen(t, dir, cfg)
	defer mustClose(t, s)
	must(t, s.gen.db.Close())
	db, err := badger.OpenManaged(badgerOptions(s.gen.path, &s.cfg, false).WithCompactL0OnClose(true))
	must(t, err)
	flipIn(t, dir, "db-1/*.sst", damageValue(100, 2))
	must(t, db.Close())
	s.gen.db, _, err = s.gen.openBadger(&s.cfg)
	must(t, err)
	if reports.Load() == 0 {
		t.Error("the compaction did not report the damage")
	}
	if err := readRightOrFail(t, s, 2); !errors.Is(err, dc.Corrupt) {
		t.Errorf("got %v, want damage", err)
	}
}

func FuzzVerify(f *testing.F) {
	table, err := os.ReadFile(filesLike(f, twoTables(f), "db-1/*.sst")[0])
	if err != nil {
		f.Fatal(err)
	}
	f.Add(table)
	f.Fuzz(func(t *testing.T, b []byte) {
		if tableIntact(b) && tableIntact(append([]byte{1}, b...)) {
			t.Error("a shifted table is taken for intact")
		}
		lengthDamaged(b)
		scanLog(b, func(key []byte) {
			if len(key) == 0 {
				t.Error("a record has no key")
			}
		})
	})
}

// BenchmarkTableRead reads rows that are in tables and not in the row cache.
func BenchmarkTableRead(b *testing.B) {
	s := mustOpen(b, twoTables(b), testConfig(b))
	defer mustClose(b, s)
	r := s.gen.reader(2)
	defer r.close()
	b.Run("get", func(b *testing.B) {
		for i := 0; b.Loop(); i++ {
			r.Get([]byte(damageKey(i % damageRows)))
		}
	})
	b.Run("miss", func(b *testing.B) {
		for i := 0; b.Loop(); i++ {
			r.Get([]byte(damageKey(i%damageRows) + "x"))
		}
	})
	b.Run("scan", func(b *testing.B) {
		for b.Loop() {
			for range r.Scan(Span{Start: []byte("k"), End: []byte("l")}) {
			}
		}
	})
	b.Run("memtable", func(b *testing.B) { // for comparison
		s.Apply([]Entry{entry(3, "set new 1")})
		if err := s.writeRecent(); err != nil {
			b.Fatal(err)
		}
		r := s.gen.reader(3)
		defer r.close()
		for b.Loop() {
			r.Get([]byte("new"))
		}
	})
}
