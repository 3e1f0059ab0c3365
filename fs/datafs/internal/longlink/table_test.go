package longlink

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/srv/dc"
)

func reopen(t *testing.T, path, boot string) (*table, map[uint64][]kernelcache.Record) {
	t.Helper()
	opened, left, err := openTable(path, boot)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = opened.close() })
	return opened, left
}

func TestNamesOutliveTheDaemonButNotTheBoot(t *testing.T) {
	path := filepath.Join(t.TempDir(), "table")
	first, _ := reopen(t, path, "one")
	var want []kernelcache.Record
	for _, name := range []string{"a", "\xff\n", strings.Repeat("n", dc.MaxNameBytes)} {
		r := kernelcache.Record{Place: kernelcache.Place{Dir: 1 << 40, Name: name}, Ino: 7}
		var err error
		if r.Slot, err = first.put(9, r.Place, r.Ino, true); err != nil {
			t.Fatal(err)
		}
		want = append(want, r)
	}
	if _, left := reopen(t, path, "one"); len(left) != 1 || !slices.Equal(left[9], want) {
		t.Errorf("in the same boot: got %v, want %v", left, want)
	}
	if _, left := reopen(t, path, "two"); len(left) != 0 {
		t.Errorf("after a reboot: got %v, want none", left)
	}
}

func TestAFullTableStillRecordsRenames(t *testing.T) {
	path := filepath.Join(t.TempDir(), "table")
	full, _ := reopen(t, path, "one")
	p := kernelcache.Place{Dir: 2, Name: "a"}
	var slots []kernelcache.Slot
	for range maxPromised {
		slot, err := full.put(1, p, 3, true)
		if slots = append(slots, slot); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := full.put(1, p, 3, true); !errors.Is(err, errFull) {
		t.Errorf("one promise too many: %v", err)
	}
	slot, err := full.put(1, p, 3, false)
	if err != nil || slices.Contains(slots, slot) {
		t.Errorf("a rename got slot %d: %v", slot, err)
	}
	full.release(append(slots, slot)...)
	if err := full.close(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("an empty table is left: %v", err)
	}
}

func FuzzOpenTable(f *testing.F) {
	f.Add([]byte(strings.Repeat("\x01", 2*slotBytes+3)))
	f.Add([]byte(strings.Repeat("\xff", slotBytes)))
	f.Fuzz(func(t *testing.T, slots []byte) {
		path, header := filepath.Join(t.TempDir(), "table"), make([]byte, headerBytes)
		copy(header, magic+"boot")
		if err := os.WriteFile(path, append(header, slots...), 0o600); err != nil {
			t.Fatal(err)
		}
		opened, left := reopen(t, path, "boot")
		slot, err := opened.put(1, kernelcache.Place{Dir: 2, Name: "a"}, 3, true)
		if err != nil {
			t.Fatal(err)
		}
		for _, records := range left {
			for _, r := range records {
				if r.Slot == slot || r.Name == "" || strings.ContainsAny(r.Name, "/\x00") {
					t.Errorf("%+v is left, and a new name got slot %d", r, slot)
				}
			}
		}
	})
}
