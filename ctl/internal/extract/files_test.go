package extract

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
	"missingos/srv/backup/store/storetest"
	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
	"missingos/storage/storagetest"
)

const pageBytes = 8 * dc.KiB

// A fixture is a dataGroup with files in its directory /d, and backups of the whole group.
type fixture struct {
	*dataGroup
	store  *countingStore
	dir    uint64
	inos   map[string]uint64
	want   map[string][]byte
	random *rand.ChaCha8
	gone   []int // blocks that cannot be read
}

type countingStore struct {
	store.Store
	readBytes atomic.Int64
}

func (s *countingStore) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	n, err := s.Store.ReadAt(ctx, name, p, offset)
	s.readBytes.Add(int64(n))
	return n, err
}

func newFixture(t *testing.T, dest store.Store) *fixture {
	f := &fixture{
		dataGroup: &dataGroup{T: t, state: storagetest.New(data.New())}, store: &countingStore{Store: dest},
		inos: map[string]uint64{}, want: map[string][]byte{}, random: rand.NewChaCha8([32]byte{}),
	}
	f.dir = f.create(uint64(file.Root), "d", file.Dir)
	return f
}

func (f *fixture) ReadBlock(ctx context.Context, b cut.Block) ([]byte, error) {
	if slices.Contains(f.gone, int(b.ID.Seq)) {
		return nil, nil
	}
	return f.dataGroup.ReadBlock(ctx, b)
}

// put writes size bytes at each of the offsets, all in one new block.
func (f *fixture) put(name string, size int, offsets ...int) {
	if f.inos[name] == 0 {
		f.inos[name] = f.create(f.dir, name, file.Regular)
	}
	content, id := make([]byte, size*len(offsets)), blockID(len(f.blocks)).Bytes()
	_, _ = f.random.Read(content)
	f.blocks = append(f.blocks, string(content))
	c := &command.DataCommit{Ino: f.inos[name]}
	c.Blocks = []*command.DataLocation{{Block: id, Size: uint32(len(content)), Nodes: []uint64{1}}}
	for i, off := range slices.Sorted(slices.Values(offsets)) {
		f.want[name] = append(f.want[name], make([]byte, max(0, off+size-len(f.want[name])))...)
		copy(f.want[name][off:], content[i*size:][:size])
		c.Pieces = append(c.Pieces,
			&command.DataPiece{Off: int64(off), Len: int64(size), Block: id, BlockOff: int64(i * size)})
	}
	c.Size = int64(len(f.want[name]))
	f.do(&command.DataCommand{Op: &command.DataCommand_Commit{Commit: c}})
}

func (f *fixture) backUpAll() *backup.Manifest {
	w, err := backup.OpenWriter(f.Context(), f.store, backup.WriterConfig{Cluster: "c"})
	f.must(err)
	defer w.Close()
	groups := []cut.Group{{ID: 2, Name: "data/0", Kind: dc.KindData, Index: 9, Term: 1}}
	m, err := w.Create(f.Context(), backup.Cut{Cluster: "c", Groups: groups}, f)
	f.must(err)
	return m
}

func (f *fixture) source(salvage bool) *Source {
	f.store.readBytes.Store(0)
	repo, err := backup.Open(f.Context(), f.store, nil)
	f.must(err)
	open := repo.Backup
	if salvage {
		open = repo.Salvage
	}
	b, err := open(f.Context(), "")
	f.must(err)
	s, err := Open(b, f.TempDir(), noPhase)
	f.must(err)
	f.Cleanup(func() { f.must(s.Close()) })
	return s
}

// restore requires that exactly the files in want come back.
func (f *fixture) restore(salvage bool) Result {
	to := filepath.Join(f.TempDir(), "d")
	result, err := f.source(salvage).Files(f.Context(), "d", to)
	f.must(err)
	for name, want := range f.want {
		if got, err := os.ReadFile(filepath.Join(to, name)); !bytes.Equal(got, want) {
			f.Errorf("%s differs: %v", name, err)
		}
	}
	if entries, _ := os.ReadDir(to); len(entries) != len(f.want) {
		f.Errorf("restored %v, want %d files", entries, len(f.want))
	}
	return result
}

func TestARestoreReadsTheBackupOnce(t *testing.T) {
	for name, fill := range map[string]func(*fixture){
		"database": func(f *fixture) {
			const frames = 26
			for i := range frames {
				f.put("table", dc.MiB, i*dc.MiB)
			}
			for range frames {
				offsets := rand.New(f.random).Perm(frames * dc.MiB / pageBytes)[:128]
				for i := range offsets {
					offsets[i] *= pageBytes
				}
				f.put("table", pageBytes, offsets...)
			}
		},
		"more interleaved files than stay open": func(f *fixture) {
			const open, files = 256, 256 + 2*maxWriters
			was := maxOpenFiles
			f.Cleanup(func() { maxOpenFiles = was })
			maxOpenFiles = open
			for i := range 2 * files {
				f.put(fmt.Sprint(i%files), pageBytes, i/files*pageBytes)
			}
		},
		"mostly rows": func(f *fixture) {
			for i := range 5000 {
				f.put("f", 1, 2*i)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			env := storetest.S3(t)
			bucket, err := store.Open("s3://backups/b", func(name string) string { return env[name] })
			must(t, err)
			f := newFixture(t, bucket)
			fill(f)
			stored := f.backUpAll().WrittenBytes
			f.restore(false)
			read := f.store.readBytes.Load()
			if t.Logf("read %d bytes of %d", read, stored); read > stored+stored/20 {
				t.Error("that is too much")
			}
		})
	}
}

func TestDamageCostsOnlyItsBytes(t *testing.T) {
	// Each block has a frame, and the first pack has eight.
	for name, c := range map[string]struct {
		gone     []int
		damage   func(pack string) error
		from, to int64 // in MiB
	}{
		"lacking": {[]int{2, 3}, func(string) error { return nil }, 2, 4},
		"flipped": {nil, func(pack string) error {
			p, _ := os.ReadFile(pack)
			p[3*dc.MiB/2]++
			return os.WriteFile(pack, p, 0o600)
		}, 1, 2},
		"truncated": {nil, func(pack string) error { return os.Truncate(pack, 13*dc.MiB/2) }, 6, 8},
		"removed":   {nil, os.Remove, 0, 8},
	} {
		t.Run(name, func(t *testing.T) {
			dest := t.TempDir()
			f := newFixture(t, store.Dir(dest))
			for i := range 8 {
				f.put("f", dc.MiB, i*dc.MiB)
			}
			f.put("intact", pageBytes, 0)
			f.gone = c.gone
			f.must(c.damage(filepath.Join(dest, f.backUpAll().Packs[0].Name)))
			clear(f.want["f"][c.from*dc.MiB : c.to*dc.MiB])
			want := []Salvaged{{Path: "/dc/data/d/f", Missing: []Range{{c.from * dc.MiB, (c.to - c.from) * dc.MiB}}}}
			if got := f.restore(true).SalvagedFiles; fmt.Sprint(got) != fmt.Sprint(want) {
				t.Errorf("salvaged %v, want %v", got, want)
			}

			repo, err := backup.Open(t.Context(), f.store, nil)
			f.must(err)
			if _, err = repo.Backup(t.Context(), ""); err == nil {
				delete(f.want, "f")
				f.restore(false)
				_, err = f.source(false).Files(t.Context(), "d/f", filepath.Join(t.TempDir(), "f"))
			}
			if err == nil || !strings.Contains(err.Error(), "--salvage") {
				t.Errorf("without the flag: %v, want an error that names it", err)
			}
		})
	}
}

func TestAFileOrFlatDirectoryNeedsNoOtherNames(t *testing.T) {
	f := newFixture(t, store.Dir(t.TempDir()))
	f.put("f", 1, 0)
	f.create(f.create(uint64(file.Root), "other", file.Dir), "unrelated", file.Regular)
	f.backUpAll()
	for _, path := range []string{"d/f", "d"} {
		s := f.source(false)
		// A second, empty group is read while the shard of the first is open.
		s.backup.Groups = append(s.backup.Groups,
			backup.Group{ID: 3, Name: "data/1", Kind: dc.KindData, Index: 1, Term: 1})
		rows, loaded := s.rows, map[string]bool{}
		s.rows = func(ctx context.Context, g dc.GroupID, fn func(cut.Row) error) error {
			if g == 2 {
				return rows(ctx, g, fn)
			}
			return s.open[0].Shard.View(func(rd storage.Reader) error {
				for k := range rd.Scan(storage.Span{}) {
					_, name, _ := data.EntryRow(k)
					loaded[string(name)] = true
				}
				return nil
			})
		}
		_, err := s.Files(t.Context(), path, filepath.Join(t.TempDir(), "to"))
		if err != nil || !loaded["d"] || loaded["unrelated"] {
			t.Errorf("%s: loaded %v, %v", path, loaded, err)
		}
	}
}

func TestASorterMergesItsRuns(t *testing.T) {
	for _, n := range []int{0, 1, 7, 70, 1000} {
		s, err := (&Source{scratch: &scratchDir{path: t.TempDir()}}).newSorter(byBlock)
		must(t, err)
		s.runPieces = 7
		for _, i := range rand.Perm(n) {
			must(t, s.add(piece{Block: blockID(i), Off: int64(i)}))
		}
		must(t, s.flush())
		m := s.sorted()
		for i := range n {
			if !m.more() || m.take() != (piece{Block: blockID(i), Off: int64(i)}) {
				t.Fatalf("piece %d of %d is wrong: %v", i, n, m.err)
			}
		}
		if s.close(); m.more() || m.err != nil {
			t.Errorf("%d pieces do not end: %v", n, m.err)
		}
	}
}

func TestAScratchDirectoryIsInUseWhileItsFileIsLocked(t *testing.T) {
	s, err := makeScratch(t.TempDir())
	must(t, err)
	must(t, os.WriteFile(filepath.Join(s.path, "rows"), nil, 0o600))
	// Another mount does not see the lock on the directory.
	for _, path := range []string{s.path, filepath.Join(s.path, lockName)} {
		must(t, s.files[slices.IndexFunc(s.files, func(f *os.File) bool { return f.Name() == path })].Close())
		if got := isAbandoned(s.path); got != (path != s.path) {
			t.Errorf("without the lock on %s: abandoned is %v", path, got)
		}
	}
}
