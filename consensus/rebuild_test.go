package consensus

import (
	"os"
	"path/filepath"
	"testing"

	"missingos/srv/dc"
)

func TestOnlyAStateThatNobodyFoundWrongCanBeKept(t *testing.T) {
	c := newCluster(t, 3, fast)
	c.propose("x")
	c.whole(1)
	c.stop(2)
	c.stop(3)
	for _, compared := range []bool{false, true} {
		g := c.nodes[1].group
		if err := g.RebuildUnreadable("a test says so"); err != nil {
			t.Fatal(err)
		}
		if compared {
			if err := g.Rebuild("it differs", []dc.NodeID{2}); err != nil {
				t.Fatal(err)
			}
		}
		if err := g.KeepState(); err != nil || !MarkedWrong(g.cfg.Dir) {
			t.Fatalf("the mark of a running replica was removed: %v", err)
		}
		c.stop(1)
		if err := g.KeepState(); err != nil || MarkedWrong(g.cfg.Dir) != compared {
			t.Fatalf("compared %v: marked %v, %v", compared, MarkedWrong(g.cfg.Dir), err)
		}
		if w, err := readWrong(g.cfg.Dir); err != nil || w != nil && w.Unreadable {
			t.Fatalf("compared %v: the mark is %+v, %v", compared, w, err)
		}
		c.start(1, &journal{}, nil)
	}
}

func TestADamagedMarkStillMarks(t *testing.T) {
	dir := t.TempDir()
	if err := MarkWrong(dir, "it differs", []dc.NodeID{2}); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, wrongFile)
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for bit := range 8 * len(content) {
		content[bit/8] ^= 1 << (bit % 8)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		if w, err := readWrong(dir); err != nil || w == nil || w.Why == "" || w.Unreadable {
			t.Fatalf("bit %d: %+v, %v", bit, w, err)
		}
		content[bit/8] ^= 1 << (bit % 8)
	}
}
