package block

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestTheRefusalOfOlderReleasesOutlivesARun(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "blocks")
	if err := RefuseOlder(dir); err != nil {
		t.Fatal(err)
	}
	for _, run := range []struct{ finds, leaves bool }{{true, true}, {true, false}, {false, true}, {true, true}} {
		s, err := Open(Config{Dir: dir, Node: 1})
		if err != nil {
			t.Fatal(err)
		}
		found := s.RefusesOlder()
		err = s.RefuseOlder(run.leaves)
		s.markCompressed()
		if err := errors.Join(err, s.Close()); err != nil {
			t.Fatal(err)
		}
		b, err := os.ReadFile(filepath.Join(dir, identityName))
		if err != nil {
			t.Fatal(err)
		}
		magic := binary.LittleEndian.Uint64(b)
		if older := magic == identityMagic || magic == identityCompressed; found != run.finds || older == run.leaves {
			t.Fatalf("%+v: found %v, and left the magic number %x", run, found, magic)
		}
	}
}
