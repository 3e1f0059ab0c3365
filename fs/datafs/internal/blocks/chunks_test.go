package blocks

import (
	"bytes"
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// shiftedBlocks has block n at offset n of the same random bytes.
type shiftedBlocks struct {
	Store
	bytes, fetches atomic.Int64
}

var shifted = sync.OnceValue(func() []byte {
	data := make([]byte, dc.MaxBlockBytes+64)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	return data
})

func (s *shiftedBlocks) ReadBlock(
	_ context.Context, _ file.Ino, id file.BlockID, _ []dc.NodeID, off int64, dst []byte,
) (int, error) {
	s.fetches.Add(1)
	s.bytes.Add(int64(len(dst)))
	return copy(dst, shifted()[int64(id.Seq)+off:]), nil
}

// shiftedFile has 64 such blocks. The function reads from one of them, and checks the bytes.
func shiftedFile(t *testing.T) (*shiftedBlocks, func(block, off, length int)) {
	_, files := farFiles(t, 1, 64, dc.MaxBlockBytes, 2)
	s := &shiftedBlocks{}
	files[0].cache.cfg.Store = s
	return s, func(block, off, length int) {
		dst := make([]byte, min(length, dc.MaxBlockBytes-off))
		_, err := files[0].read(t.Context(), int64(block*dc.MaxBlockBytes+off), dst)
		if err != nil || !bytes.HasPrefix(shifted()[block+off:], dst) {
			t.Errorf("%d bytes at %d of block %d are wrong: %v", length, off, block, err)
		}
	}
}

func TestARandomReadFetchesOneUnit(t *testing.T) {
	s, read := shiftedFile(t)
	random := rand.New(rand.NewPCG(1, 1))
	for range 500 {
		read(random.IntN(64), random.IntN(1024)*4096, 4096)
	}
	if each := s.bytes.Load() / 500; each > 70*dc.KiB {
		t.Errorf("%d bytes were fetched for each read of 4 KiB", each)
	}
}

func TestScatteredReadsOfOneRegionFetchItOnceInFewCalls(t *testing.T) {
	s, read := shiftedFile(t)
	for _, page := range rand.New(rand.NewPCG(1, 1)).Perm(256) {
		read(1, page*4096, 4096)
	}
	if s.bytes.Load() != chunkBytes || s.fetches.Load() > 2*nearMisses+1 {
		t.Errorf("%d bytes in %d fetches", s.bytes.Load(), s.fetches.Load())
	}
}

func TestOverlappingReadsGetTheirBytesWhileChunksAreEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, read := shiftedFile(t)
		var readers sync.WaitGroup
		for range 16 {
			readers.Go(func() {
				for range 50 {
					read(rand.IntN(32), rand.IntN(dc.MaxBlockBytes), 1+rand.IntN(2*dc.MiB>>rand.IntN(8)))
				}
			})
		}
		readers.Wait()
	})
}

func TestHolesAreZeroInAUsedBuffer(t *testing.T) {
	_, files := farFiles(t, 1, 4, 3, 2)
	c, dst := files[0].content, bytes.Repeat([]byte{9}, 12)
	c.Extents = c.Extents[1:3]
	c.Extents[0].Len--
	want := []byte{0, 0, 0, 1, 1, 0, 2, 2, 2, 0, 0, 0}
	if _, err := files[0].read(t.Context(), 0, dst); err != nil || !bytes.Equal(dst, want) {
		t.Errorf("got %v, %v; want %v", dst, err, want)
	}
}
