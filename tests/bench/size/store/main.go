// Command store measures the upkeep of a block store with 10 million blocks, and with a tenth of that.
//
// The store, its index and the number of its segments are real, but the blocks that it starts with are holes. New
// blocks then replace random old ones until the store has rewritten its index, which is one whole cycle of its upkeep.
// They compress to one page each, so that the full size needs only 4 GB in $TMPDIR.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/storage/block"
)

// putBytes is a tenth of the average block. The index costs less for larger ones.
const putBytes = 128 * dc.KiB

var indexFiles = []string{"INDEX", "JOURNAL"}

func main() {
	scale := flag.Float64("scale", 1, "multiply both sizes by this")
	flag.Parse()
	for _, blocks := range []float64{1e6, 1e7} {
		measure(max(int(blocks**scale), 10_000))
	}
}

func measure(blocks int) {
	dir := must(os.MkdirTemp("", "bench-store"))
	defer os.RemoveAll(dir)
	check(createStore(dir, blocks))
	fmt.Printf("a store with %d blocks\n", blocks)
	check(open(dir, "first open after 0.13", "").Close())

	before := heapBytes()
	s := open(dir, "open after a stop", "3 s")
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	slowest := watchReads(ctx, s)
	began := time.Now()
	s.Blocks()
	report("list all blocks", "%.2f s", time.Since(began).Seconds(), "")
	report("index bytes of the bytes written", "%.2f%%", 100*writeOneCycle(s, dir, blocks), "1%")
	time.Sleep(2 * time.Second) // the store now frees the space of the deleted blocks
	stop()
	report("slowest read during upkeep", "%.1f ms", 1000*(<-slowest).Seconds(), "100 ms")
	report("memory for each block", "%.0f bytes", (heapBytes()-before)/float64(blocks), "")
	report("descriptors", "%.0f", float64(len(must(os.ReadDir("/proc/self/fd")))), "")
	began = time.Now()
	check(s.Close())
	report("close", "%.2f s", time.Since(began).Seconds(), "")

	// These files are what a crash just before the end of the cycle leaves.
	for _, name := range indexFiles {
		check(os.Rename(filepath.Join(dir, name+".old"), filepath.Join(dir, name)))
	}
	check(open(dir, "open after a crash, at worst", "3 s").Close())
}

// open times the opening of a store whose index is not in the page cache.
func open(dir, what, aim string) *block.Store {
	for _, name := range indexFiles {
		if f, err := os.Open(filepath.Join(dir, name)); err == nil {
			check(f.Sync())
			check(unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
			check(f.Close())
		}
	}
	runtime.GC()
	began := time.Now()
	s := must(block.Open(block.Config{Dir: dir, ReserveBytes: 1, Compress: func() bool { return true }}))
	report(what, "%.2f s", time.Since(began).Seconds(), aim)
	return s
}

// watchReads reads a block every millisecond until ctx ends, and then sends the longest time that this took.
func watchReads(ctx context.Context, s *block.Store) <-chan time.Duration {
	id, data, result := s.NewID(), make([]byte, 1000), make(chan time.Duration, 1)
	check(s.Put(id, 1, data))
	go func() {
		var slowest time.Duration
		for retry.Sleep(ctx, time.Millisecond) {
			began := time.Now()
			must(s.Read(id, 0, data))
			slowest = max(slowest, time.Since(began))
		}
		result <- slowest
	}()
	return result
}

// writeOneCycle returns the ratio of index to data written. It keeps the replaced index files as NAME.old.
func writeOneCycle(s *block.Store, dir string, blocks int) float64 {
	stat := func(name string) os.FileInfo { return must(os.Stat(filepath.Join(dir, name))) }
	for _, name := range indexFiles {
		path := filepath.Join(dir, name)
		check(must(os.OpenFile(path, os.O_CREATE, 0o600)).Close())
		check(os.Link(path, path+".old"))
	}
	data, puts := compressible(), 0
	sums := file.Sum(0, data)
	for old := stat("INDEX.old"); os.SameFile(old, stat("INDEX")); puts++ {
		check(s.PutOwn(idOf(blocks+puts), 1, data, sums))
		check(s.Delete([]file.BlockID{idOf(scatter(puts, blocks))}))
	}
	return float64(stat("INDEX").Size()+stat("JOURNAL.old").Size()) / (float64(puts) * putBytes)
}

// compressible returns a block of numbered repetitions, which decode much faster than one long run.
func compressible() []byte {
	piece := make([]byte, dc.KiB)
	must(rand.Read(piece))
	data := bytes.Repeat(piece, putBytes/len(piece))
	for i := range putBytes / len(piece) {
		data[i*len(piece)] = byte(i)
	}
	return data
}

func heapBytes() float64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

func report(what, format string, value float64, aim string) {
	if aim != "" {
		aim = "   aim: under " + aim
	}
	fmt.Printf("  %-34s %10s%s\n", what, fmt.Sprintf(format, value), aim)
}

// check panics, so that the store's directory is removed.
func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}
