package crashtest

import (
	"os"
	"testing"
)

func TestTheModelAgreesWithALocalDiskAfterEachStep(t *testing.T) {
	w, dir := New(1, 200), t.TempDir()
	makeFirstDirs(t, dir)
	for _, s := range w.steps {
		if err := s.do(dir); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Check(dir, int(w.done.Add(1))); err != nil {
			t.Fatal(err)
		}
	}
}

func TestALostSuffixPassesOnlyIfItWasNotSynced(t *testing.T) {
	short, w, dir := New(1, 50), New(1, 100), t.TempDir()
	makeFirstDirs(t, dir)
	if err := short.Run(t.Context(), dir); err != nil {
		t.Fatal(err)
	}
	w.done.Store(100)
	if _, err := w.Check(dir, short.Done()); err != nil {
		t.Error(err)
	}
	if _, err := w.Check(dir, 70); err == nil {
		t.Error("the loss of synced steps passed")
	}
}

func TestTheLossOfAnEarlierChangeFails(t *testing.T) {
	for name, lose := range map[string]func(path string) error{
		"name":    os.Remove,
		"content": func(path string) error { return os.Truncate(path, 0) },
	} {
		w, dir := New(1, 100), t.TempDir()
		makeFirstDirs(t, dir)
		if err := w.Run(t.Context(), dir); err != nil {
			t.Fatal(err)
		}
		for path, e := range w.trees[w.Done()] {
			if e.mode.IsRegular() && e == w.trees[80][path] {
				if err := lose(dir + path); err != nil {
					t.Fatal(err)
				}
				break
			}
		}
		if _, err := w.Check(dir, 0); err == nil {
			t.Errorf("the loss of a file's %s passed", name)
		}
	}
}
