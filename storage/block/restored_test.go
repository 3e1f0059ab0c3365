package block

import (
	"os"
	"testing"

	"missingos/srv/dc/file"
)

func TestAStoreRestoredFromACopyDoesNotRepeatIDs(t *testing.T) {
	firstID := func(dir string) file.BlockID {
		s, err := Open(Config{Dir: dir, Node: 1, Fatal: func(err error) { t.Error(err) }})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		return s.NewID()
	}
	dir, backup := t.TempDir(), t.TempDir()
	firstID(dir)
	if err := os.CopyFS(backup, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	if used, again := firstID(dir), firstID(backup); used == again {
		t.Fatalf("the copy gives out %v, which already names another block", again)
	}
}
