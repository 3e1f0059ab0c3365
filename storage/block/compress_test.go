package block

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func always() bool { return true }

func text(seed, n int) []byte {
	var p []byte
	for i := 0; len(p) < n; i++ {
		p = fmt.Appendf(p, "level=INFO msg=\"a line of a log\" run=%d line=%d\n", seed, i)
	}
	return p[:n]
}

func spoil(t *testing.T, dir string, at int64) {
	t.Helper()
	path := filepath.Join(dir, "seg-00000001")
	b, err := os.ReadFile(path)
	if err == nil {
		b[at] ^= 0x10
		err = os.WriteFile(path, b, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestBlocksAreCompressedWhenItPays(t *testing.T) {
	s := open(t, Config{Dir: t.TempDir(), Compress: always})
	defer s.Close()
	for name, c := range map[string]struct {
		data []byte
		pays bool
	}{
		"text":                {text(1, dc.MaxBlockBytes), true},
		"zeros":               {make([]byte, dc.MiB), true},
		"two pages":           {text(1, 5000), true},
		"one page":            {text(1, 3000), false},
		"noise":               {randomBytes(1, dc.MaxBlockBytes), false},
		"noise, then text":    {slices.Concat(randomBytes(1, 700_000), text(1, 300_000)), true},
		"noise, and a little": {slices.Concat(randomBytes(1, 920_000), make([]byte, 80_000)), false},
	} {
		before := s.Stats().Bytes
		id := mustPut(t, s, c.data)
		mustRead(t, s, id, c.data)
		if took, plain := s.Stats().Bytes-before, recordBytes(uint32(len(c.data))); took > plain || took < plain != c.pays {
			t.Errorf("%s takes %d bytes, and %d as it is", name, took, plain)
		}
		if size, _ := s.Size(id); size != len(c.data) {
			t.Errorf("%s: size %d, want %d", name, size, len(c.data))
		}
	}
	if promising(randomBytes(2, dc.MiB)) {
		t.Error("all of noise would be tried")
	}
}

func TestAnyPartOfAnyBlockIsReadAsItWasPut(t *testing.T) {
	s := open(t, Config{Dir: t.TempDir(), Compress: always})
	defer s.Close()
	noise, lines := randomBytes(1, 3*unitBytes), text(1, 3*unitBytes)
	edge := rapid.Custom(func(t *rapid.T) int {
		return max(1, rapid.IntRange(0, 2).Draw(t, "units")*unitBytes+rapid.SampledFrom([]int{0, 0, -1, 1, 5000}).Draw(t, "more"))
	})
	rapid.Check(t, func(t *rapid.T) {
		var data []byte
		for _, n := range rapid.SliceOfN(edge, 1, 4).Draw(t, "pieces") {
			if rapid.Bool().Draw(t, "noise") {
				data = append(data, noise[:n]...)
			} else {
				data = append(data, lines[:n]...)
			}
		}
		id := s.NewID()
		if err := s.PutSummed(id, 1, data, file.Sum(0, data)); err != nil {
			t.Fatal(err)
		}
		off, dst := edge.Draw(t, "off")&^1, make([]byte, edge.Draw(t, "len"))
		want := data[min(off, len(data)):min(off+len(dst), len(data))]
		s.ReadAhead(id, int64(off), int64(len(dst)))
		if n, err := s.Read(id, int64(off), dst); err != nil || !bytes.Equal(dst[:n], want) {
			t.Fatalf("%d bytes, %v", n, err)
		}
		clear(dst)
		if n, sums, err := s.ReadSummed(id, int64(off), dst); err != nil || !bytes.Equal(dst[:n], want) || !sums.Match(int64(off), want) {
			t.Fatalf("with sums: %d bytes, %v", n, err)
		}
		if err := s.Delete([]file.BlockID{id}); err != nil || s.Stats().Bytes != 0 {
			t.Fatalf("%+v, %v", s.Stats(), err)
		}
	})
}

func TestSmallReadsOfCompressedBlocksByTurns(t *testing.T) {
	dir := t.TempDir()
	s := open(t, Config{Dir: dir, Compress: always})
	defer s.Close()
	first := mustPut(t, s, text(0, 150_000))
	var readers sync.WaitGroup
	for i := range maxDecoded {
		data := text(i, 150_000)
		id := mustPut(t, s, data)
		readers.Go(func() {
			dst := make([]byte, 5000)
			for off := 0; off < len(data); off += len(dst) {
				if _, err := s.Read(id, int64(off), dst); err != nil || !bytes.Equal(dst, data[off:off+len(dst)]) {
					t.Errorf("block %d at %d: %v", i, off, err)
				}
			}
			if err := s.Delete([]file.BlockID{id}); err != nil {
				t.Error(err)
			}
			if _, err := s.Read(id, 149_000, dst); !errors.Is(err, dc.NotFound) {
				t.Errorf("block %d after its deletion: %v", i, err)
			}
		})
	}
	readers.Wait()
	spoil(t, dir, 200)
	for range 2 { // what is damaged is not kept
		_, err := s.Read(first, 0, make([]byte, 10))
		wantKind(t, err, dc.Corrupt)
	}
}

func TestCompressedBlocksAreFoundAgain(t *testing.T) {
	dir, on := t.TempDir(), false
	s := open(t, Config{Dir: dir, Compress: func() bool { return on }})
	want := map[file.BlockID][]byte{}
	var gone []file.BlockID
	for i := range 12 {
		on = i >= 2
		data := text(i, 300_000+i)
		id := mustPut(t, s, data)
		var err error
		switch want[id] = data; i {
		case 3, 9:
			gone = append(gone, id)
			delete(want, id)
			err = s.Delete([]file.BlockID{id})
		case 4, 10:
			err = s.Replace(id, 1, data)
		case 1, 6:
			err = s.checkpoint(true)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	before, killed, scanned := s.Stats(), clone(t, dir), clone(t, dir)
	if err := errors.Join(s.Close(), os.Remove(filepath.Join(scanned, checkpointName))); err != nil {
		t.Fatal(err)
	}
	for how, dir := range map[string]string{"closed": dir, "killed": killed, "without a checkpoint": scanned} {
		s := open(t, Config{Dir: dir}) // it need not be allowed to compress
		for id, data := range want {
			mustRead(t, s, id, data)
		}
		for _, id := range gone {
			wantKind(t, s.Verify(id), dc.NotFound)
		}
		if got := s.Stats(); got.Blocks != before.Blocks || got.Bytes != before.Bytes {
			t.Errorf("%s: got %+v, want %+v", how, got, before)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestDamageOfACompressedBlockIsNoticed(t *testing.T) {
	dir := t.TempDir()
	s := open(t, Config{Dir: dir, Compress: always})
	defer s.Close()
	data, after := text(1, 200_000), text(2, 50_000)
	id, next := mustPut(t, s, data), mustPut(t, s, after)
	p, _ := s.find(id)
	places := []int64{20, 64, headerBytes, p.tableOffset(), p.dataOffset(), p.dataOffset() + 2, p.dataOffset() + p.dataBytes() - 1}
	for at := p.dataOffset(); at < p.dataOffset()+p.dataBytes(); at += 1999 {
		places = append(places, at)
	}
	for _, at := range places {
		spoil(t, dir, at)
		got := make([]byte, len(data))
		if _, err := s.Read(id, 0, got); err == nil && bytes.Equal(got, data) { // another way to say the same
			spoil(t, dir, at)
			continue
		}
		wantKind(t, s.Verify(id), dc.Corrupt)
		if n, sums, err := s.ReadSummed(id, 0, got); err == nil && sums.Match(0, got[:n]) {
			t.Errorf("byte %d: a reader elsewhere would not notice", at)
		}
		crashed := open(t, Config{Dir: clone(t, dir)})
		wantKind(t, crashed.Verify(id), dc.NotFound)
		mustRead(t, crashed, next, after)
		if err := crashed.Close(); err != nil {
			t.Fatal(err)
		}
		spoil(t, dir, at)
	}
	torn := clone(t, dir)
	if err := os.Truncate(filepath.Join(torn, "seg-00000001"), p.room()+500); err != nil {
		t.Fatal(err)
	}
	crashed := open(t, Config{Dir: torn})
	defer crashed.Close()
	mustRead(t, crashed, id, data)
	wantKind(t, crashed.Verify(next), dc.NotFound)
}

// Versions before 0.10 open a store only if its identity has the magic that they know.
func TestAStoreIsOfTheOldKindUntilABlockIsCompressed(t *testing.T) {
	dir := t.TempDir()
	isOld := func() bool {
		b, err := os.ReadFile(filepath.Join(dir, identityName))
		if err != nil {
			t.Fatal(err)
		}
		return binary.LittleEndian.Uint64(b) == identityMagic
	}
	ids := map[file.BlockID]bool{}
	for i, step := range []struct {
		compress func() bool
		data     []byte
		old      bool
	}{{nil, text(1, 100_000), true}, {always, randomBytes(1, 100_000), true}, {always, text(1, 100_000), false}, {nil, text(1, 100_000), false}} {
		s := open(t, Config{Dir: dir, Compress: step.compress})
		if ids[mustPut(t, s, step.data)] = true; isOld() != step.old || len(ids) != i+1 {
			t.Errorf("step %d: of the old kind: %v; %d ids", i, isOld(), len(ids))
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestABlockThatHasChangedOnItsWayIsRefused(t *testing.T) {
	s := open(t, Config{Dir: t.TempDir()})
	defer s.Close()
	data := randomBytes(1, 200_000)
	sums := file.Sum(0, data)
	wantKind(t, s.PutSummed(s.NewID(), 1, data, sums[:len(sums)-file.SumBytes]), dc.Corrupt)
	data[199_999]++
	wantKind(t, s.PutSummed(s.NewID(), 1, data, sums), dc.Corrupt)
	if st := s.Stats(); st.Blocks != 0 || st.Bytes != 0 {
		t.Errorf("%+v", st)
	}
}

func TestTwoPutsOfOneBlockAtOnceTakeTheRoomOfOne(t *testing.T) {
	dir := t.TempDir()
	s := open(t, Config{Dir: dir})
	defer s.Close()
	id, data := s.NewID(), randomBytes(1, dc.MiB)
	slow := header{magic: magicLive, salt: s.salt, shape: shape{bytes: dc.MiB}, id: id, sums: file.Sum(0, data)}
	seg, err := s.reserve("", &slow, false, 0)
	if err := errors.Join(err, s.Put(id, 1, data), s.settle("", &slow, seg, seg.write(&slow, data), false), s.Sync()); err != nil {
		t.Fatal(err)
	}
	var st unix.Stat_t
	if err := unix.Stat(seg.f.Name(), &st); err != nil || st.Blocks*512 > 3*dc.MiB/2 || s.Stats().Bytes != slow.room() {
		t.Errorf("%d bytes on the disk, %+v, %v", st.Blocks*512, s.Stats(), err)
	}
	crashed := open(t, Config{Dir: clone(t, dir)})
	defer crashed.Close()
	mustRead(t, crashed, id, data)
}

func BenchmarkCompress(b *testing.B) {
	for name, data := range map[string][]byte{"text": text(1, dc.MaxBlockBytes), "noise": randomBytes(1, dc.MaxBlockBytes)} {
		b.Run(name, func(b *testing.B) {
			buf := make([]byte, compressRoom(len(data)))
			b.SetBytes(int64(len(data)))
			b.ReportAllocs()
			for b.Loop() {
				if promising(data) {
					compress(data, buf)
				}
			}
		})
	}
}
