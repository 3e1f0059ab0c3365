package backup

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func (f *fixture) open(c Choice) *Backup {
	f.Helper()
	b, err := OpenBackup(f.Context(), f.store, f.identities, c)
	f.must(err)
	return b
}

// damaged returns a fork without copies, in which an object has some zeros in its middle, half its size, or is missing.
func (f *fixture) damaged(name, how string) *fixture {
	g := f.fork()
	maps.DeleteFunc(g.store.objects, func(name string, _ []byte) bool { return originalOf(name) != "" })
	data := bytes.Clone(g.store.objects[name])
	switch g.store.objects[name] = data; how {
	case "zeros":
		clear(data[len(data)/2:][:8])
	case "header":
		data[2] ^= 1
	case "half":
		g.store.objects[name] = data[:len(data)/2]
	default:
		delete(g.store.objects, name)
	}
	return g
}

// lostRows requires that each row of group 1 is right or in a gap, and counts the latter.
func (f *fixture) lostRows() (lost int) {
	f.Helper()
	keys, inGap := slices.Sorted(maps.Keys(f.rows[1])), false
	f.must(f.open(Choice{Salvage: true}).SalvageRows(f.Context(), 1, func(row cut.Row) error {
		i, ok := slices.BinarySearch(keys, string(row.Key))
		if !ok || f.rows[1][keys[i]] != string(row.Value) || i > 0 && !inGap {
			return fmt.Errorf("row %s is wrong, or %d before it are missing without a gap", row.Key, i)
		}
		lost, keys, inGap = lost+i, keys[i+1:], false
		return nil
	}, func(error) error { inGap = true; return nil }))
	if len(keys) > 0 && !inGap {
		f.Errorf("the last %d rows are missing without a gap", len(keys))
	}
	return lost + len(keys)
}

func TestADamagedFrameCostsOnlyItsRows(t *testing.T) {
	plainAndEncrypted(t, func(f *fixture) {
		const rows, valueBytes, perFrame = 3000, 1000, rowFrameBytes/1000 + 1
		var m *Manifest
		for step := 1; step <= 5; step += 2 {
			f.setRows(1, 0, rows, step, valueBytes)
			delete(f.rows[1], rowKey(7*step))
			m, _ = f.create()
		}
		bounds := map[string]int{"zeros": 2 * perFrame, "header": perFrame, "half": rows/2 + perFrame, "": rows}
		for i, l := range m.Groups[0].Rows.Layers {
			for how, most := range bounds {
				g := f.damaged(l.Rows[0].Name, how)
				if lost := g.lostRows(); lost == 0 || lost > most {
					f.Errorf("%s in the rows of layer %d costs %d rows, want 1 to %d", how, i, lost, most)
				}
				if err := g.compare("", f.cluster); err == nil || !strings.Contains(err.Error(), "--salvage") {
					f.Errorf("%s in the rows of layer %d, without salvaging: %v", how, i, err)
				}
				free := i == 0 || how == "header" // one bit
				if lost := f.damaged(l.Edits[0].Name, how).lostRows(); (lost == 0) != free {
					f.Errorf("%s in the edits of layer %d costs %d rows", how, i, lost)
				}
			}
			if i > 0 {
				g := f.fork()
				delete(g.store.objects, l.Edits[0].Name)
				f.must(g.compare("", f.cluster))
			}
		}
	})
}

func TestTheIndexIsRebuiltFromThePacks(t *testing.T) {
	defer func(n int) { rebuiltRunBlocks = n }(rebuiltRunBlocks)
	rebuiltRunBlocks = 7
	t.Setenv("TMPDIR", t.TempDir())
	plainAndEncrypted(t, func(f *fixture) {
		var m *Manifest
		for range 3 {
			delete(f.blocks, f.addBlocks(30, 100)[0])
			m, _ = f.create()
		}
		for _, o := range m.BlockIndex.objects() {
			got := map[file.BlockID][]byte{}
			b := f.damaged(o.Name, "").open(Choice{Salvage: true})
			f.must(b.Blocks(f.Context(), func(id file.BlockID, data []byte) error {
				got[id] = bytes.Clone(data)
				return nil
			}))
			if !maps.EqualFunc(got, f.blocks, bytes.Equal) {
				f.Errorf("without %s there are %d of %d blocks", o.Name, len(got), len(f.blocks))
			}
		}
		b := f.damaged(m.BlockIndex.Layers[1].Rows[0].Name, "").open(Choice{Part: true})
		for needed, want := range map[bool]bool{false: true, true: false} {
			err := b.SomePlaces(f.Context(), func(*file.BlockID) bool { return needed },
				func(file.BlockID, Place) error { return nil })
			if (err == nil) != want {
				f.Errorf("the damaged part is needed: %v; got %v", needed, err)
			}
		}
	})
}

func TestWithoutItsManifestNoOtherBackupIsTaken(t *testing.T) {
	f := newFixture(t, false)
	f.history(1)
	before, _ := f.create()
	m, _ := f.create()
	for _, how := range []string{"zeros", "half", ""} {
		g := f.damaged(manifestPrefix+m.ID, how)
		_, err := OpenBackup(t.Context(), g.store, nil, Choice{Salvage: true})
		if err == nil || !strings.Contains(err.Error(), "is "+before.ID) {
			t.Errorf("%s: got %v, want an error that names %s", how, err, before.ID)
		}
		name := copyOf(manifestPrefix + m.ID)
		g.store.objects[name] = f.store.objects[name]
		var warned string
		if b := g.open(Choice{Warn: func(s string) { warned += s }}); b.ID != m.ID || !strings.Contains(warned, m.ID) {
			t.Errorf("%s: with the copy, got %s and the warning %q", how, b.ID, warned)
		}
	}
	g := f.fork()
	delete(g.store.objects, configName)
	delete(g.store.objects, configCopyName)
	_, err := OpenBackup(t.Context(), g.store, nil, Choice{})
	if err == nil || !strings.Contains(err.Error(), "--salvage") {
		t.Errorf("without the files of the repository: %v", err)
	}
	if b := g.open(Choice{Salvage: true}); b.ID != m.ID {
		t.Errorf("without the files of the repository, got %s", b.ID)
	}
}

func TestTheRecordsOfTablesAreTakenFromTheManifest(t *testing.T) {
	plainAndEncrypted(t, func(f *fixture) {
		f.setRows(1, 0, 10, 1, 10)
		f.rows[1]["table"] = "its record"
		m, _ := f.create()
		if lost := f.damaged(m.Groups[0].Rows.Layers[0].Rows[0].Name, "").lostRows(); lost != 10 {
			f.Errorf("%d rows are lost, want 10", lost)
		}
		if len(f.identities) > 0 && bytes.Contains(m.Groups[0].Spare, []byte("its record")) {
			f.Error("the manifest shows a row")
		}
	})
}

func FuzzSalvagedRowsAreNeverWrong(f *testing.F) {
	f.Add(uint8(0), uint16(3), []byte{0xff})
	f.Add(uint8(3), uint16(20), make([]byte, 40))
	f.Fuzz(func(t *testing.T, object uint8, at uint16, bytes []byte) {
		g := newFixture(t, false)
		g.history(2)
		objects := g.open(Choice{}).Groups[0].Rows.objects()
		g = g.damaged(objects[int(object)%len(objects)].Name, "zeros")
		data := g.store.objects[objects[int(object/4)%len(objects)].Name]
		copy(data[int(at)%len(data):], bytes[:min(len(bytes), dc.KiB)])
		g.lostRows()
	})
}

func TestTheSpareRowsOfManyGroupsKeepTheManifestSmall(t *testing.T) {
	f := newFixture(t, false)
	for g := range dc.GroupID(400) {
		f.rows[g+1] = map[string]string{"g1": string(f.noise(100 * dc.KiB)), "table": "its record"}
	}
	m, err := f.tryCreate()
	f.must(err)
	total := 0
	for _, g := range m.Groups {
		if total += len(g.Spare); len(g.Spare) == 0 {
			t.Fatalf("%s has no spare rows", g.Name)
		}
	}
	if total > 17*dc.MiB {
		t.Errorf("the manifest has %d bytes of spare rows", total)
	}
}

func TestARunThatLosesItsLockAmongTheCopiesWritesNoManifest(t *testing.T) {
	f := newFixture(t, false)
	f.addBlocks(1, 100)
	f.store.onPut = func(name string) {
		if f.store.lost = f.store.lost || originalOf(name) != ""; strings.HasPrefix(name, manifestPrefix) {
			t.Errorf("%s is written without the lock", name)
		}
	}
	if _, err := f.tryCreate(); err == nil {
		t.Error("the run has succeeded")
	}
}
