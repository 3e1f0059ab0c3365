package crashtest

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
)

// Counters are a node's numbers of changes that were answered from memory: all, those not committed yet, and those
// that never will be.
type Counters struct {
	Changes, Pending, Lost int
	Failed                 []string // trees
}

// SetWriteBack turns write-back "on" or "off" for the tree below dir.
func SetWriteBack(t testing.TB, dir, setting string) {
	t.Helper()
	if err := os.WriteFile(dir+"/.dc/ctl", []byte("writeback "+setting+"\n"), 0); err != nil {
		t.Fatal(err)
	}
}

// Prepare makes the directory of a workload, and turns write-back on for it. Its first directories are made without
// write-back, which would keep them all in one data group.
func Prepare(t testing.TB, dir string) {
	t.Helper()
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	SetWriteBack(t, dir, "off")
	makeFirstDirs(t, dir)
	SetWriteBack(t, dir, "on")
}

func makeFirstDirs(t testing.TB, dir string) {
	for _, name := range firstDirs {
		if err := os.Mkdir(dir+name, 0o700); err != nil {
			t.Fatal(err)
		}
	}
}

// Count reads the counters of the node whose mount has path. It recalls nothing, unless a tree has failed.
func Count(t testing.TB, path string) (c Counters) {
	t.Helper()
	for filepath.Base(path) != "data" && path != filepath.Dir(path) {
		path = filepath.Dir(path)
	}
	text, err := os.ReadFile(path + "/.dc/writeback.json")
	if err == nil {
		err = json.Unmarshal(text, &c)
	}
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// WantWriteBack returns a function that fails the test unless the node of path has answered a change from memory since.
func WantWriteBack(t testing.TB, path string) (check func()) {
	t.Helper()
	before := Count(t, path)
	return func() {
		t.Helper()
		n := Count(t, path).Changes - before.Changes
		if t.Logf("%d changes were answered from memory", n); n == 0 {
			t.Error("write-back was not in use")
		}
	}
}
