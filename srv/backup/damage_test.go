package backup

import (
	"bytes"
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// history makes n small backups and returns what each holds.
func (f *fixture) history(n int) (states []*cluster) {
	for i := range n {
		f.setRows(1, i, 20, 1+i, 20)
		f.addBlocks(2, 200)
		f.create()
		states = append(states, f.cluster.clone())
	}
	return states
}

func TestAnyDamageToAnyFileIsNamedAndRepairedByTheNextBackup(t *testing.T) {
	f := newFixture(t, true)
	f.history(2)
	stranger := newFixture(t, false)
	stranger.history(2)
	for _, name := range slices.Sorted(maps.Keys(f.store.objects)) {
		data := f.store.objects[name]
		flipped := bytes.Clone(data)
		flipped[len(data)/2] ^= 1
		foreign := stranger.store.objects[name]
		if strings.HasPrefix(name, objectPrefix) { // intact frames in the wrong place
			foreign = appendFrame(nil, "data/other", frame{payload: make([]byte, len(data)-frameHeaderBytes)})
		}
		for kind, damaged := range map[string][]byte{
			"missing": nil, "empty": {}, "truncated": data[:len(data)-1], "longer": append(bytes.Clone(data), 0),
			"flipped": flipped, "foreign": foreign,
		} {
			g := f.fork()
			if g.store.objects[name] = damaged; damaged == nil {
				delete(g.store.objects, name)
			}
			if problems := g.verify(nil); !strings.Contains(problems, name) {
				t.Errorf("%s %s: verify without the key says %q", kind, name, problems)
			}
			if name == configName {
				continue
			}
			if err := g.compare("", f.cluster); err != nil && !strings.Contains(err.Error(), name) {
				t.Errorf("%s %s: reading says %v", kind, name, err)
			}
			g.cfg.Full = len(damaged) == len(data) // create does not read everything
			g.create()
			if !g.cfg.Full && !strings.Contains(strings.Join(g.warnings, " "), name) &&
				!strings.HasPrefix(cmp.Or(originalOf(name), name), manifestPrefix+"000001") {
				t.Errorf("%s %s: create warns %q", kind, name, g.warnings)
			}
			_, err := g.prune(1)
			g.must(err)
			g.mustVerify()
		}
	}
}

func TestANewerManifestIsRefusedByEverything(t *testing.T) {
	f := newFixture(t, false)
	f.history(1)
	f.store.objects[manifestPrefix+"000002-20300101T000000Z"] = []byte("missingos-backup manifest 2\n")
	f.store.changes = 0
	_, createErr := f.tryCreate()
	_, pruneErr := f.prune(1)
	for _, err := range []error{createErr, pruneErr, f.compare("", f.cluster), errors.New(f.verify(nil))} {
		if err == nil || !strings.Contains(err.Error(), "000002-20300101T000000Z: has format 2") {
			t.Errorf("got %v", err)
		}
	}
}

func TestADamagedFormatNumberIsNotTakenForANewerFormat(t *testing.T) {
	f := newFixture(t, false)
	m, _ := f.create()
	name := manifestPrefix + m.ID
	f.store.objects[name] = bytes.Replace(f.store.objects[name], []byte("manifest 1"), []byte("manifest 3"), 1)
	if problems := f.verify(nil); !strings.Contains(problems, name+": is damaged") {
		t.Errorf("verify says %q", problems)
	}
	f.create()
}

func TestPruneFreesWhatWasDeleted(t *testing.T) {
	plainAndEncrypted(t, func(f *fixture) {
		f.setRows(1, 0, 1000, 1, 1000)
		ids := f.addBlocks(1000, 1000)
		f.create()
		for i, id := range ids {
			if i%10 != 0 {
				delete(f.blocks, id)
				delete(f.rows[1], rowKey(i))
			}
		}
		f.create()
		f.store.objects["data/notes.txt"] = []byte("not ours")
		before := f.store.size()
		pruned, err := f.prune(1)
		f.must(err)
		if after := f.store.size(); after > 250_000 || len(pruned.Removed) != 1 || pruned.Kept != 1 ||
			int(pruned.FreedBytes) < before-after-100 {
			f.Errorf("%d bytes became %d: %+v", before, after, pruned)
		}
		f.must(f.compare("", f.cluster))
		if problems := f.verify(f.identities); !strings.HasPrefix(problems, "dest/data/notes.txt: is foreign") {
			f.Errorf("verify says %q", problems)
		}
	})
}

func TestPruneIsSafeWhenKilled(t *testing.T) {
	f := newFixture(t, false)
	f.cfg.Full = true
	states := f.history(4)
	for changes := 0; ; changes++ {
		g := f.fork()
		g.store.changes = changes
		_, err := g.prune(2)
		g.mustVerify()
		g.must(g.compare("3", states[2]))
		if err == nil {
			break
		}
	}
}

func TestPruneMakesRoomOnAFullDisk(t *testing.T) {
	f := newFixture(t, false)
	f.cfg.Full = true
	states := f.history(4)
	for changes, finished := 0, false; !finished; changes++ {
		g := f.fork()
		g.store.limit = g.store.size()
		if _, err := g.tryCreate(); !errors.Is(err, dc.NoSpace) {
			t.Fatalf("a backup to a full disk: %v", err)
		}
		g.store.changes = changes
		_, err := g.prune(1)
		g.store.changes = -1
		g.must(g.compare("", states[3]))
		if finished = !errors.Is(err, errKilled); !finished {
			_, err = g.prune(1)
		}
		g.must(err)
		g.mustVerify()
		g.create()
	}
}

func TestPruneKeepsOldBackupsWhileTheNewestIsIncomplete(t *testing.T) {
	f := newFixture(t, false)
	f.cfg.Full = true
	f.history(1)
	m, _ := f.create()
	if _, err := f.prune(0); !errors.Is(err, dc.Invalid) {
		t.Errorf("keeping none: %v", err)
	}
	for _, name := range []string{m.Packs[0].Name, manifestPrefix + m.ID} {
		g := f.fork()
		delete(g.store.objects, name)
		g.store.changes = 0
		if _, err := g.prune(1); err == nil || !strings.Contains(err.Error(), name+": is missing") {
			t.Errorf("without %s: %v", name, err)
		}
	}
}

func TestVerifyBesideAPrune(t *testing.T) {
	for newBackups, want := range []string{"", "dest: its backups were pruned while they were read"} {
		f := newFixture(t, false)
		f.cfg.Full = true
		f.history(3)
		pruned := f.fork()
		pruned.history(newBackups)
		_, err := pruned.prune(1)
		f.must(err)
		var once sync.Once
		f.store.onRead = func(name string) {
			if strings.HasPrefix(name, objectPrefix) {
				once.Do(func() {
					f.store.mu.Lock()
					defer f.store.mu.Unlock()
					f.store.objects = pruned.store.objects
				})
			}
		}
		if got, _, _ := strings.Cut(f.verify(nil), ";"); got != want {
			t.Errorf("verify says %q, want %q", got, want)
		}
	}
}

func TestTheBlocksOfAPrunedBackupAreNotSkippedAsDamaged(t *testing.T) {
	f := newFixture(t, false)
	f.cfg.Full = true
	f.history(1)
	m, _ := f.create()
	pruned := f.fork()
	pruned.history(1)
	_, err := pruned.prune(1)
	f.must(err)
	r, err := Open(t.Context(), f.store, nil)
	f.must(err)
	b, err := r.Backup(t.Context(), m.ID)
	f.must(err)
	want := func(file.BlockID, int) (bool, error) {
		f.store.mu.Lock()
		defer f.store.mu.Unlock()
		f.store.objects = pruned.store.objects
		return true, nil
	}
	err = b.SomeBlocks(t.Context(), want, func(file.BlockID, []byte) error { return nil }, func(damage error) error {
		t.Errorf("skipped: %v", damage)
		return nil
	})
	if dc.KindOf(err) != dc.NotFound {
		t.Errorf("got %v, want that a pack is missing", err)
	}
}
