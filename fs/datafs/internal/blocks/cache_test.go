package blocks

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/fs/datafs/internal/background"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const fetchTakes = 10 * time.Millisecond

// farBlocks has blocks of any name, each full of its number, and counts what it is asked.
type farBlocks struct {
	Store
	mu                    sync.Mutex
	fetches, now, highest int
	expected              int64
	fails                 map[uint64]int // how often a block still does
}

func (s *farBlocks) ReadBlock(_ context.Context, _ file.Ino, id file.BlockID, _ []dc.NodeID, _ int64, dst []byte) (int, error) {
	s.mu.Lock()
	s.fetches, s.now, s.highest = s.fetches+1, s.now+1, max(s.highest, s.now+1)
	s.mu.Unlock()
	time.Sleep(fetchTakes)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.now--; s.fails[id.Seq] > 0 {
		s.fails[id.Seq]--
		return 0, dc.Errorf(dc.Unavailable, "", "", "not now")
	}
	dst[0] = byte(id.Seq)
	for n := 1; n < len(dst); n *= 2 {
		copy(dst[n:], dst[:n])
	}
	return len(dst), nil
}

func (s *farBlocks) ExpectRead(_ file.BlockID, _, n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expected += n
}

// A farFile is read as datafs reads an open file that has no buffered writes.
type farFile struct {
	cache   *Cache
	content *file.Content
	readers Readers
}

func (f *farFile) read(ctx context.Context, off int64, dst []byte) (int, error) {
	dst = dst[:min(int64(len(dst)), f.content.Attr.Size-off)]
	src := f.cache.SourceOf(ctx, 0, &f.content.Attr)
	return len(dst), f.cache.Read(ctx, &src, &f.readers, f.content, off, dst)
}

// farFiles gives files of node 1, each of so many extents of a length, in blocks of their own on a node.
func farFiles(t *testing.T, files, extents int, length int64, on dc.NodeID) (*farBlocks, []*farFile) {
	s := &farBlocks{}
	fetches := background.New(1)
	t.Cleanup(fetches.Close)
	cache := New(Config{Store: s, Node: 1, Background: fetches})
	var all []*farFile
	for range files {
		c := &file.Content{Attr: file.Attr{Size: int64(extents) * length}, To: 1 << 62}
		for i := range extents {
			c.Extents = append(c.Extents, file.Extent{Off: int64(i) * length, Len: length, Block: file.BlockID{Boot: uint32(len(all)), Seq: uint64(i)}, Nodes: []dc.NodeID{on}})
		}
		all = append(all, &farFile{cache: cache, content: c})
	}
	return s, all
}

// readFar reads [from, to) in pieces and tells how long that took.
func readFar(t *testing.T, n *farFile, from, to int64, piece int) time.Duration {
	began, dst := time.Now(), make([]byte, piece)
	for off, length := from, n.content.Extents[0].Len; off < to; off += int64(piece) {
		got, err := n.read(t.Context(), off, dst)
		if err != nil || got != piece || dst[0] != byte(off/length) || dst[piece-1] != byte((off+int64(piece)-1)/length) {
			t.Errorf("at %d: %d bytes, %v", off, got, err)
			break
		}
	}
	return time.Since(began)
}

func TestASequentialReaderHasChunksFetchedAheadAcrossExtents(t *testing.T) {
	for _, length := range []int64{dc.MaxBlockBytes, 64 * dc.KiB} {
		synctest.Test(t, func(t *testing.T) {
			const chunks = 96
			size := chunks * min(length, chunkBytes)
			s, files := farFiles(t, 1, int(size/length), length, 2)
			took := readFar(t, files[0], 0, size, 32*dc.KiB)
			if took > chunks*fetchTakes/3 || s.fetches != chunks || s.highest > maxFetches+1 {
				t.Errorf("extents of %d: %v for %d fetches of %d chunks, %d at a time", length, took, s.fetches, chunks, s.highest)
			}
		})
	}
}

func TestLittleIsFetchedInVain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, files := farFiles(t, 2, 64, dc.MaxBlockBytes, 2)
		for i := range int64(20) {
			off := i * 37 % 64 * dc.MaxBlockBytes
			readFar(t, files[0], off, off+4096, 4096)
		}
		readFar(t, files[1], 0, 64*dc.KiB, 4096)
		if time.Sleep(time.Second); s.fetches != 21 {
			t.Errorf("%d fetches for 20 reads here and there and the beginning of a file", s.fetches)
		}
	})
}

func TestManyReadersDoNotPushOutEachOthersChunks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const readers, chunks = 8, 32
		s, files := farFiles(t, readers, chunks, chunkBytes, 2)
		var all sync.WaitGroup
		for _, n := range files {
			all.Go(func() {
				for i := range int64(chunks) {
					readFar(t, n, i*chunkBytes, (i+1)*chunkBytes, chunkBytes)
					time.Sleep(5 * fetchTakes)
				}
			})
		}
		all.Wait()
		if kept := files[0].cache.bytes; s.fetches != readers*chunks || kept > maxCachedBytes {
			t.Errorf("%d fetches of %d chunks, %d kept", s.fetches, readers*chunks, kept)
		}
	})
}

func TestAReadOfSeveralExtentsFetchesThemTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, files := farFiles(t, 1, 2*maxFetches, 4096, 2)
		if took := readFar(t, files[0], 0, 1, 2*maxFetches*4096); took != 2*fetchTakes || s.highest != maxFetches {
			t.Errorf("%v, %d at a time", took, s.highest)
		}
	})
}

func TestAFetchAheadThatFailsIsNoErrorOfTheReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, files := farFiles(t, 1, 12, chunkBytes, 2)
		s.fails = map[uint64]int{2: 1, 3: 1, 4: 1, 5: 1, 9: 1}
		readFar(t, files[0], 0, 12*chunkBytes, chunkBytes)
	})
}

func TestTheDiskIsToldWhatComesNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, files := farFiles(t, 1, 32, dc.MaxBlockBytes, 1)
		readFar(t, files[0], 0, 32*dc.MiB, dc.MiB)
		if want := int64(30*dc.MiB + maxWindow); s.expected != want {
			t.Errorf("of %d bytes, want %d: all from the third read on, once, and a window more", s.expected, want)
		}
	})
}
