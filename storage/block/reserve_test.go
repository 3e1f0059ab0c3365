package block

import (
	"errors"
	"os"
	"testing"
	"testing/synctest"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func TestEachReserveIsLeftWhenThoseBeforeItAreUsedUp(t *testing.T) {
	s, err := Open(Config{Dir: t.TempDir(), ReserveBytes: dc.MiB, HeadroomBytes: dc.MiB, MaxBytes: dc.MiB})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for r, wantKiB := range []int64{1024, 1024 + 128, 1024 + 384, 1024 + 896} {
		for err = nil; err == nil; {
			err = s.PutBlock(file.BlockPut{Block: s.NewID(), Data: []byte{1}, Reserve: file.Reserve(r)})
		}
		st := s.Stats()
		if !errors.Is(err, dc.NoSpace) || st.Bytes != wantKiB*dc.KiB || st.Free != 0 ||
			st.ForShrink != max(1024+384-wantKiB, 0)*dc.KiB {
			t.Errorf("reserve %d ends with %v at %+v, want at %d KiB", r, err, st, wantKiB)
		}
	}
}

func TestAFurtherDiskOpensWithoutAFreeByte(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSet(t)
		s.must(os.Symlink("/dev/full", s.a+"/blocks/"+identityName+".tmp"))
		for range 2 {
			s.put(20)
			s.must(s.Close())
			s.open()
			if s.expect(s.a, DiskOK); s.missing() > 0 {
				t.Error("blocks are missing")
			}
		}
	})
}
