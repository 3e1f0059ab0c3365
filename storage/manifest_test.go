package storage

import (
	"bytes"
	"encoding/binary"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"
)

// redirectWrites makes the descriptors that this process has for a file refer to another.
func redirectWrites(t *testing.T, name string, to *os.File) {
	want, err := os.Stat(name)
	must(t, err)
	for _, link := range filesLike(t, "/proc/self/fd", "*") {
		fd, _ := strconv.Atoi(filepath.Base(link))
		if got, err := os.Stat(link); err == nil && os.SameFile(got, want) && fd != int(to.Fd()) {
			must(t, unix.Dup3(int(to.Fd()), fd, unix.O_CLOEXEC))
		}
	}
}

// unsyncedMerge makes a closed shard whose last merge wrote its record to the manifest but could not sync it.
func unsyncedMerge(t *testing.T) (dir string) {
	dir, cfg := twoTables(t), testConfig(t)
	var stopped atomic.Bool
	cfg.Fatal = func(error) { stopped.Store(true) }
	s := mustOpen(t, dir, cfg)
	manifest := filesLike(t, dir, "db-1/MANIFEST")[0]
	r, w, err := os.Pipe() // takes writes, but cannot be synced
	must(t, err)
	defer r.Close()
	redirectWrites(t, manifest, w)
	must(t, w.Close())
	if err := s.gen.flatten(func() bool { return false }); err == nil || !stopped.Load() {
		t.Fatalf("got %v; stopped: %v", err, stopped.Load())
	}
	mustClose(t, s)
	record, err := io.ReadAll(r)
	must(t, err)
	if len(record) == 0 {
		t.Fatal("the merge wrote no record")
	}
	content, err := os.ReadFile(manifest)
	must(t, err)
	must(t, os.WriteFile(manifest, append(content, record...), 0o600))
	return dir
}

func TestAShardOpensAfterAMergeCouldNotSyncTheManifest(t *testing.T) {
	t.Parallel()
	source := unsyncedMerge(t)
	for _, hibernated := range []bool{false, true} {
		dir, cfg := clone(t, source), testConfig(t)
		if hibernated {
			cfg.ShelveAfter = defaultShelveAfter
		}
		for round := 2; round <= 3; round++ {
			s := mustOpen(t, dir, cfg)
			must(t, readRightOrFail(t, s, round))
			s.Apply([]Entry{damageEntry(round + 1)})
			mustClose(t, s)
		}
	}
}

func TestALostTableIsNotTakenForAnUnfinishedMerge(t *testing.T) {
	t.Parallel()
	unsynced, merged := unsyncedMerge(t), twoTables(t)
	s := mustOpen(t, merged, testConfig(t))
	must(t, s.gen.flatten(func() bool { return false }))
	mustClose(t, s)
	remove := func(name string) { must(t, os.Remove(name)) }
	for what, c := range map[string]struct {
		source string
		harm   func(name string)
	}{
		"a missing input":                {unsynced, remove},
		"a damaged input":                {unsynced, func(name string) { flipBit(t, name, 800) }},
		"the output of a finished merge": {merged, remove},
		"the table of a memtable":        {twoTables(t), remove},
	} {
		dir := clone(t, c.source)
		tables, manifest := filesLike(t, dir, "db-1/*.sst"), filesLike(t, dir, "db-1/MANIFEST")[0]
		c.harm(tables[len(tables)-1])
		before, err := os.ReadFile(manifest)
		must(t, err)
		if _, err := Open(dir, toy{}, testConfig(t)); !isCorrupt(err) {
			t.Errorf("%s: got %v", what, err)
		}
		if after, err := os.ReadFile(manifest); err != nil || !bytes.Equal(before, after) {
			t.Errorf("%s: the manifest was changed: %v", what, err)
		}
	}
}

func FuzzLastManifestRecord(f *testing.F) {
	content, err := os.ReadFile(filesLike(f, twoTables(f), "db-1/MANIFEST")[0])
	if err != nil {
		f.Fatal(err)
	}
	f.Add(content)
	f.Fuzz(func(t *testing.T, b []byte) {
		at, changes := lastManifestRecord(b)
		if len(changes) == 0 {
			return
		}
		if at < manifestHeaderBytes || at+8+int(binary.BigEndian.Uint32(b[at:])) != len(b) {
			t.Fatalf("the record at %d does not end the %d bytes", at, len(b))
		}
		if _, changes := lastManifestRecord(b[:len(b)-1]); len(changes) > 0 {
			t.Fatal("a torn record is accepted")
		}
	})
}
