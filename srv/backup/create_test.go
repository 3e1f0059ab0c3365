package backup

import (
	"bytes"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"go.uber.org/goleak"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestEveryBackupOfARandomHistoryReadsBack(t *testing.T) {
	f, random := newFixture(t, false), rand.New(rand.NewPCG(1, 2))
	states := map[string]*cluster{}
	for round := range maxLayers + 8 {
		from := random.IntN(100)
		f.setRows(1, from, from+1+random.IntN(40), 1+random.IntN(5), random.IntN(30))
		maps.DeleteFunc(f.rows[1], func(key, _ string) bool { return (int(key[len(key)-1])+from)%23 == 0 })
		f.addBlocks(1+random.IntN(3), 1+random.IntN(100))
		delete(f.blocks, file.BlockID{Node: 1, Boot: 1, Seq: random.Uint64N(f.seq)})
		if round == 5 {
			f.rows[3] = map[string]string{"new": "group"}
		} else if round == 9 {
			delete(f.rows, 3)
		}
		m, err := f.tryCreate()
		f.must(err)
		if len(m.Groups[0].Rows.Layers) > maxLayers || len(m.BlockIndex.Layers) > maxLayers {
			t.Fatalf("backup %s has too many layers", m.ID)
		}
		if round%4 == 3 || round >= maxLayers {
			states[m.ID] = f.cluster.clone()
		}
	}
	for id, want := range states {
		f.must(f.compare(id, want))
	}
	_, err := f.prune(2)
	f.must(err)
	f.must(f.compare("40", f.cluster))
	f.mustVerify()
	if len(f.warnings) > 0 {
		t.Errorf("warnings: %q", f.warnings)
	}
}

func TestAChangeOfOnePercentWritesUnderThree(t *testing.T) {
	t.Run("scattered rows, encrypted", func(t *testing.T) {
		f := newFixture(t, true)
		f.setRows(2, 0, 40_000, 2, 24)
		_, full := f.create()
		f.setRows(2, 0, 40_000, 600, 24) // changed
		f.setRows(2, 201, 40_000, 600, 24)
		for i := 400; i < 40_000; i += 600 {
			delete(f.rows[2], rowKey(i))
		}
		if _, written := f.create(); written*100 >= full*3 {
			t.Errorf("wrote %d bytes after %d", written, full)
		}
	})
	t.Run("small blocks", func(t *testing.T) {
		f := newFixture(t, false)
		ids := f.addBlocks(5000, 500)
		_, full := f.create()
		if len(f.store.objects) > 20 {
			t.Errorf("5000 blocks are %d objects", len(f.store.objects))
		}
		for i := 0; i < len(ids); i += 100 {
			delete(f.blocks, ids[i])
		}
		f.addBlocks(50, 500)
		f.read.Store(0)
		if _, written := f.create(); written*100 >= full*3 || f.read.Load() != 50*500 {
			t.Errorf("read %d bytes, and wrote %d after %d", f.read.Load(), written, full)
		}
	})
}

func TestRowsAfterALongDeletionAreReused(t *testing.T) {
	f := newFixture(t, false)
	f.setRows(1, 0, maxAnchors+2000, 1, 1)
	f.setRows(1, maxAnchors, maxAnchors+2000, 1, 500)
	_, err := f.tryCreate()
	f.must(err)
	maps.DeleteFunc(f.rows[1], func(key, _ string) bool { return key > rowKey(10) && key < rowKey(maxAnchors-9) })
	if _, written := f.create(); written > 5000 {
		t.Errorf("wrote %d bytes", written)
	}
}

func TestContentIsCompressedWhereThatPays(t *testing.T) {
	f := newFixture(t, true)
	ids := f.addBlocks(2, 2*dc.MiB)
	f.blocks[ids[0]] = bytes.Repeat([]byte("compress"), dc.MaxBlockBytes/8)
	if _, written := f.create(); written > 2*dc.MiB+50*dc.KiB {
		t.Errorf("wrote %d bytes", written)
	}
}

func TestAnEncryptedBackupRevealsNothing(t *testing.T) {
	f, second := newFixture(t, true), newIdentity(t)
	f.cfg.Recipients = append(f.cfg.Recipients, second.Recipient().String())
	name, value, block := string(f.noise(12)), f.noise(40), f.addBlocks(1, 100)[0]
	f.rows[1][name] = string(value)
	f.create()
	r, err := Open(t.Context(), f.store, nil)
	f.must(err)
	for object, data := range f.store.objects {
		for _, hidden := range [][]byte{[]byte(name), value, f.blocks[block], r.deriveKey([]byte(f.secret))} {
			if bytes.Contains(data, hidden) {
				t.Errorf("%s shows %q", object, hidden)
			}
		}
	}
	if problems := f.verify(nil); problems != "" {
		t.Error(problems)
	}
	for _, identities := range [][]age.Identity{nil, {newIdentity(t)}} {
		f.identities = identities
		if err := f.compare("", f.cluster); !errors.Is(err, dc.Denied) || !strings.Contains(err.Error(), "--identity") {
			t.Errorf("reading with %d wrong keys: %v", len(identities), err)
		}
	}
	if problems := f.verify(f.identities); !strings.Contains(problems, "other keys") {
		t.Errorf("verifying with a wrong key: %q", problems)
	}
	f.identities, f.secret = []age.Identity{second}, "rotated"
	slices.Reverse(f.cfg.Recipients)
	f.create()
	f.mustVerify()
}

func TestTheWrongDestinationIsRefusedAndUntouched(t *testing.T) {
	plain, encrypted, foreign := newFixture(t, false), newFixture(t, true), newFixture(t, false)
	plain.create()
	encrypted.create()
	foreign.store.objects["thesis.tex"] = []byte("mine")
	newer := plain.fork()
	newer.store.objects[configName] = []byte("missingos-backup repository 3\nanything")
	other := newIdentity(t)
	for _, tc := range []struct {
		f    *fixture
		cfg  WriterConfig
		want string
	}{
		{foreign, plain.cfg, `contains "thesis.tex"`},
		{plain, WriterConfig{Cluster: "c2"}, "another cluster, c1"},
		{plain, encrypted.cfg, "not encrypted"},
		{encrypted, plain.cfg, "--encrypt-to " + encrypted.cfg.Recipients[0]},
		{encrypted, newFixture(t, true).cfg, "same recipients"},
		{newer, plain.cfg, "dest/repository: has format 3"},
		{newFixture(t, false), WriterConfig{Cluster: "c1", Recipients: []string{""}}, "not an age recipient"},
		{newFixture(t, false), WriterConfig{Cluster: "c1", Recipients: []string{other.String()}}, "a private key"},
		{newFixture(t, false), WriterConfig{}, "has no backups"},
	} {
		tc.f.store.changes = 0
		_, err := OpenWriter(t.Context(), tc.f.store, tc.cfg)
		if err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("got %v, want %q", err, tc.want)
		}
	}
}

// The throttle makes checkpoints fall due, in the rows and in the blocks.
func TestABackupContinuesAfterACrashAtEveryWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, true)
		f.setRows(1, 0, 40, 2, 1000)
		f.addBlocks(4, 1000)
		f.create()
		first := f.cluster.clone()
		f.setRows(1, 0, 60, 3, 30_000)
		f.addBlocks(3, dc.MiB)
		f.cfg.Rate = 100 * dc.KiB
		_, whole := f.fork().create()
		least := whole
		for changes := 0; ; changes++ {
			g := f.fork()
			g.store.changes = changes
			if _, err := g.tryCreate(); err == nil {
				break
			} else if !errors.Is(err, errKilled) {
				t.Fatal(err)
			}
			g.store.changes = -1
			f.must(g.compare("1", first))
			_, err := g.prune(2) // it spares what the run has stored
			f.must(err)
			_, finished := g.store.objects[manifestPrefix+"000002-20010909T014640Z"]
			if _, written := g.create(); !finished {
				least = min(least, written)
			}
			if len(g.warnings) > 0 {
				t.Errorf("after %d writes: %q", changes, g.warnings)
			}
		}
		if least > whole/2 {
			t.Errorf("the best continuation wrote %d of %d bytes", least, whole)
		}
	})
}

func TestTheRateIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.setRows(1, 0, 1000, 1, 1000-len(rowKey(0)))
		f.addBlocks(20, 100_000)
		f.cfg.Rate, f.cfg.Progress = 100_000, new(Progress)
		start := time.Now()
		f.create()
		if took := time.Since(start); took < 29*time.Second || took > 31*time.Second {
			t.Errorf("3 MB at 100 kB/s took %v", took)
		}
		if p := f.cfg.Progress; p.Done.Load() != 3e6 || p.Total.Load() != 3e6 {
			t.Errorf("the progress is %d of %d", p.Done.Load(), p.Total.Load())
		}
	})
}

func TestASecondWriterWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, false)
		w, err := OpenWriter(t.Context(), f.store, f.cfg)
		f.must(err)
		time.AfterFunc(90*time.Second, w.Close)
		f.cfg.Wait = time.Minute
		if _, err := f.tryCreate(); !errors.Is(err, dc.Busy) {
			t.Errorf("beside another writer: %v", err)
		}
		f.create()
	})
}

func TestARunThatHasLostItsLockLeavesNoBackup(t *testing.T) {
	for _, lostAt := range []string{objectPrefix, manifestPrefix} {
		f := newFixture(t, false)
		f.addBlocks(1, 100)
		f.store.onPut = func(name string) { f.store.lost = f.store.lost || strings.HasPrefix(name, lostAt) }
		if _, err := f.tryCreate(); !errors.Is(err, dc.Stale) {
			t.Errorf("lost at %s: %v", lostAt, err)
		}
		if problems := f.verify(nil); !strings.Contains(problems, "no finished backup") {
			t.Errorf("lost at %s: %q", lostAt, problems)
		}
	}
}

func TestARunThatHasLostItsLockStopsAtItsNextCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.setRows(1, 0, 100, 1, 30_000)
		f.cfg.Rate, f.cfg.Progress, f.store.lost = 100*dc.KiB, new(Progress), true
		_, err := f.tryCreate()
		_, checkpoint := f.store.objects[checkpointName]
		if read := f.cfg.Progress.Done.Load(); !errors.Is(err, dc.Stale) || checkpoint || read > dc.MiB {
			t.Errorf("got %v after %d bytes; checkpoint: %v", err, read, checkpoint)
		}
	})
}
