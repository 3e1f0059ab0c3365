package cluster

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/node"
)

// A database's habit, at an even pace and for as long as DC_OVERWRITE says (1h): what it leaves and what it costs is logged twelve times.
func TestOverwritesForALongTimeLeaveFewExtents(t *testing.T) {
	lasts, err := time.ParseDuration(os.Getenv("DC_OVERWRITE"))
	if err != nil {
		t.Skip("DC_OVERWRITE names no duration")
	}
	const size, pagesACommit, commitEvery, reports = 32 * dc.MiB, 30, 100 * time.Millisecond, 12
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	option, root := mounted(t)
	c := Start(t, 3, option, Configure(func(cfg *node.Config) { cfg.ReserveBytes = dc.MiB }))
	files := client.NewData(c.Client(3), client.DataConfig{})
	defer files.Close()
	want := stamped(0, size)
	must(os.WriteFile(root(1)+"/db", want, 0o644))
	f, err := os.OpenFile(root(1)+"/db", os.O_WRONLY, 0)
	must(err)
	defer f.Close()
	info, err := f.Stat()
	must(err)
	countExtents := func() (extents int) {
		ctx, ino := dc.WithPrincipal(t.Context(), dc.System(3)), file.Ino(info.Sys().(*syscall.Stat_t).Ino)
		for from := int64(0); from < size; {
			page, err := files.Content(ctx, ino, from)
			must(err)
			extents, from = extents+len(page.Extents), page.To
		}
		return extents
	}
	pace, source := time.NewTicker(commitEvery), rand.NewChaCha8([32]byte{1})
	defer pace.Stop()
	for n := 1; n <= reports; n++ {
		var took []time.Duration
		before := processorTime()
		for began := time.Now(); time.Since(began) < lasts/reports; <-pace.C {
			for range pagesACommit {
				off := rand.IntN(size/pageBytes) * pageBytes
				_, _ = source.Read(want[off:][:pageBytes])
				_, err := f.WriteAt(want[off:][:pageBytes], int64(off))
				must(err)
			}
			from := time.Now()
			must(f.Sync())
			took = append(took, time.Since(from).Round(10*time.Microsecond))
		}
		spent, extents := processorTime()-before, countExtents()
		slices.Sort(took)
		blocks := bytesBelow(filepath.Join(c.nodes[2].dir, "blocks"))
		t.Logf("%v: %d commits, fsync p50 %v p99 %v, processor %v a commit; %d extents; node 3 has %d MiB of blocks, %d MiB besides", lasts/reports*time.Duration(n),
			len(took), took[len(took)/2], took[len(took)*99/100], (spent / time.Duration(len(took))).Round(10*time.Microsecond), extents, blocks/dc.MiB, (bytesBelow(c.nodes[2].dir)-blocks)/dc.MiB)
		if extents > size/pageBytes*3/4 { // the manual's bound for a busy file
			t.Errorf("%d extents for %d pages", extents, size/pageBytes)
		}
	}
	eventually(t, "the idle file to be compacted", func(context.Context) error {
		if extents := countExtents(); extents > size/pageBytes/4 {
			return fmt.Errorf("%d extents for %d pages", extents, size/pageBytes)
		}
		return nil
	})
	if got, err := os.ReadFile(root(2) + "/db"); err != nil || !bytes.Equal(got, want) {
		t.Errorf("another node reads %d bytes that are not what was written, %v", len(got), err)
	}
}

// processorTime is that of all nodes and the test.
func processorTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// bytesBelow sums what files take of the disk. Some go meanwhile.
func bytesBelow(dir string) (n int64) {
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		var st syscall.Stat_t
		if syscall.Lstat(path, &st) == nil {
			n += st.Blocks * 512
		}
		return nil
	})
	return n
}
