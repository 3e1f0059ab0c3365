package datafs_test

import (
	"bytes"
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func TestACopyBetweenSlotsIsMadeOfWholeBlocks(t *testing.T) {
	c := datatest.New(t, 1, datatest.Groups(3))
	root := mount(t, c, 1)
	from, to, content := filepath.Join(root, "a", "f"), filepath.Join(root, "b", "f"), make([]byte, 2*dc.MaxBlockBytes+100)
	_, _ = rand.Read(content)
	check(t, os.Mkdir(filepath.Dir(from), 0o755))
	check(t, os.Mkdir(filepath.Dir(to), 0o755))
	check(t, os.WriteFile(from, content, 0o644))
	check(t, exec.Command("cp", from, to).Run())
	if got, err := os.ReadFile(to); err != nil || !bytes.Equal(got, content) {
		t.Fatalf("the copy differs: %v", err)
	}
	var copied file.Attr
	for _, name := range []string{"b", "f"} {
		var err error
		copied, err = c.Client(1).Lookup(t.Context(), max(copied.Ino, file.Root), name)
		check(t, err)
	}
	original, err := c.Client(1).Lookup(t.Context(), file.Root, "a")
	if check(t, err); original.Ino.Slot() == copied.Ino.Slot() {
		t.Fatal("the directories share a slot")
	}
	if got, err := c.Client(1).Content(t.Context(), copied.Ino, 0); err != nil || len(got.Extents) > 3 {
		t.Errorf("the copy has %d extents, want 3 at most: %v", len(got.Extents), err)
	}
}
