package segment

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"missingos/srv/dc"
)

func TestTheTailIsReadFromMemory(t *testing.T) {
	s, id := NewStore(t.TempDir()), ID{Log: 1, Number: 1}
	defer s.Close()
	var last []byte
	end := uint64(0)
	for n := 0; end < 2*tailBytes; n++ {
		last = AppendFrame(nil, id, end, bytes.Repeat([]byte{byte(n)}, 1000))
		if err := s.Write(id, end, last); err != nil {
			t.Fatal(err)
		}
		end += uint64(len(last))
	}
	if err := os.Remove(s.path(id)); err != nil {
		t.Fatal(err)
	}
	skimmer := s.Skim()
	defer skimmer.Close()
	at := end - uint64(len(last))
	for _, src := range []Source{s, skimmer} {
		if got, err := Read(src, id, at, end, dc.MiB); err != nil || !bytes.Equal(got, last) {
			t.Errorf("%T, the last frame: %d bytes, %v", src, len(got), err)
		}
		if _, err := Read(src, id, 0, end, 1); !errors.Is(err, dc.Corrupt) {
			t.Errorf("%T, the first frame: got %v, want it looked for on the disk", src, err)
		}
	}
	if _, err := Read(s.Disk(), id, at, end, dc.MiB); !errors.Is(err, dc.Corrupt) {
		t.Errorf("who looks for damage: got %v, want it found", err)
	}
}
