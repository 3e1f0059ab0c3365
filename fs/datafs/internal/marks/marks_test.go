package marks

import (
	"maps"
	"os"
	"path/filepath"
	"testing"
)

func open(t *testing.T, path, boot string) (*Table, map[Slot]Mark) {
	t.Helper()
	table, left, err := Open(path, boot)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = table.Close() })
	return table, left
}

func TestMarksOutliveTheProcessButNotTheBoot(t *testing.T) {
	path := filepath.Join(t.TempDir(), "marks")
	table, _ := open(t, path, "first")
	want := map[Slot]Mark{}
	for i := range uint32(3 * growSlots) {
		m := Mark{Kind: 1, Flags: 2, Task: i, Attempt: 4, Seconds: 5, Job: 6 << 32, Value: 7 << 32}
		slot, err := table.Put(0, m)
		if err != nil {
			t.Fatal(err)
		}
		if want[slot] = m; i%3 == 0 {
			table.Remove(slot)
			delete(want, slot)
		}
	}
	if _, got := open(t, path, "first"); !maps.Equal(got, want) {
		t.Errorf("in the same boot: got %d marks, want the %d that were left", len(got), len(want))
	}
	for range 2 {
		if _, got := open(t, path, "second"); len(got) > 0 {
			t.Errorf("after a reboot: got %d marks, want none", len(got))
		}
	}
}

func FuzzOpen(f *testing.F) {
	f.Add(append([]byte("boot"), make([]byte, 100)...))
	f.Add([]byte("another boot"))
	f.Fuzz(func(t *testing.T, content []byte) {
		path := filepath.Join(t.TempDir(), "marks")
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		table, want := open(t, path, "boot")
		slot, err := table.Put(0, Mark{Kind: 9})
		if _, taken := want[slot]; err != nil || taken {
			t.Fatalf("a new mark got slot %d (taken: %v): %v", slot, taken, err)
		}
		want[slot] = Mark{Kind: 9}
		if _, got := open(t, path, "boot"); !maps.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}
