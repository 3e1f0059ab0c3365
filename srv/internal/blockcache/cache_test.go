package blockcache

import (
	"bytes"
	"errors"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/tests/need"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const unit = file.ChecksumBytes

var content = func() []byte {
	data := make([]byte, dc.MiB+100)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	return data
}()

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// smallDisk is a filesystem whose free space nothing else changes.
func smallDisk(t *testing.T, options string) string {
	dir := t.TempDir()
	if err := unix.Mount("small", dir, "tmpfs", 0, options); err != nil {
		need.Missing(t, "the right to mount a tmpfs ("+err.Error()+")")
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

func start(t *testing.T, dir string, cfg Config) *Cache {
	c := New(dir)
	cfg.Log = slog.New(slog.DiscardHandler)
	c.Start(cfg)
	t.Cleanup(c.Close)
	return c
}

func id(n int) file.BlockID { return file.BlockID{Node: 1, Seq: uint64(n)} }

func (c *Cache) path(n int) string {
	return filepath.Join(c.bucketOf(id(n).String()).dir, id(n).String())
}

func (c *Cache) add(n, from, to int) {
	c.Put(id(n), int64(from), content[from:to], to == len(content))
	synctest.Wait()
}

// has fails the test if the cache returns wrong bytes.
func (c *Cache) has(t *testing.T, n, from, to int) bool {
	t.Helper()
	dst := make([]byte, to-from)
	got, err := c.Read(id(n), int64(from), dst)
	if err != nil || got > 0 && !bytes.Equal(dst[:got], content[from:min(to, len(content))]) {
		t.Fatalf("[%d, %d) of block %d: %d wrong bytes, %v", from, to, n, got, err)
	}
	return got > 0
}

func TestExactlyWhatWasPutIsFoundAfterARestart(t *testing.T) {
	dir := smallDisk(t, "size=64m")
	synctest.Test(t, func(t *testing.T) {
		c, there, random := start(t, dir, Config{}), make([]byte, len(content)), rand.New(rand.NewPCG(1, 1))
		for range 12 {
			from := random.IntN(len(content))
			to := min(from+1+random.IntN(3*unit), len(content))
			c.add(1, from, to)
			copy(there[from:], bytes.Repeat([]byte{1}, to-from))
		}
		c.add(2, dc.MiB, len(content))
		before := c.Status()
		c.Close()
		c = start(t, dir, Config{})
		for range 300 {
			from := random.IntN(len(content))
			to := min(from+1+random.IntN(2*unit), len(content))
			if want := bytes.IndexByte(there[from:to], 0) < 0; c.has(t, 1, from, to) != want {
				t.Fatalf("[%d, %d): want a hit: %v", from, to, want)
			}
		}
		synctest.Wait()
		if now := c.Status(); !c.has(t, 2, dc.MiB, 2*dc.MiB) || now.Bytes != before.Bytes || now.Blocks != 2 {
			t.Errorf("the end of a block is missing, or %+v has become %+v", before, now)
		}
		c.Close()
		if start(t, dir, Config{Cluster: "other"}).has(t, 2, dc.MiB, 2*dc.MiB) {
			t.Error("another cluster finds the block")
		}
		start(t, dir, Config{MaxBytes: -1})
		synctest.Wait()
		if left, _ := os.ReadDir(c.dir); len(left) > 0 {
			t.Errorf("a cache that is off keeps %v", left)
		}
	})
}

func TestDamageIsAMissUntilTheNextPut(t *testing.T) {
	dir := smallDisk(t, "size=64m")
	synctest.Test(t, func(t *testing.T) {
		c := start(t, dir, Config{})
		c.add(1, 0, 2*unit)
		c.add(2, 0, 2*unit)
		good, err := os.ReadFile(c.path(1))
		other, otherErr := os.ReadFile(c.path(2))
		must(t, errors.Join(err, otherErr))
		flip := func(at int) []byte {
			bad := bytes.Clone(good)
			bad[at] ^= 0x80
			return bad
		}
		for what, bad := range map[string][]byte{
			"data": flip(tableBytes + unit), "a false end": flip(7), "a checksum": flip(8), "empty": nil,
			"cut": good[:len(good)-1], "another block's file": other,
		} {
			must(t, os.WriteFile(c.path(1), bad, 0))
			if c.has(t, 1, 0, 2*unit) {
				t.Errorf("%s: a hit", what)
			}
			c.add(1, 0, 2*unit)
			if !c.has(t, 1, 0, 2*unit) {
				t.Errorf("%s: still a miss", what)
			}
		}
	})
}

// It needs the real clock, which the kernel gives to files.
func TestRepeatedPassesOverMoreThanFits(t *testing.T) {
	const fit, blockBytes = 800, 4096
	c := New(smallDisk(t, "size=64m"))
	c.cfg.MaxBytes = fit * (tableBytes + blockBytes)
	w, dst := &writer{Cache: c}, make([]byte, blockBytes)
	pass := func(first, blocks int, ago time.Duration) (hits int) {
		for n := first; n < first+blocks; n++ {
			if c.readFile(id(n), 0, dst) > 0 {
				hits++
			} else if !w.store(t.Context(), put{id: id(n), data: dst}) || c.bytes.Load() > c.cfg.MaxBytes {
				t.Fatalf("block %d: %+v", n, c.Status())
			}
			must(t, os.Chtimes(c.path(n), time.Time{}, time.Now().Add(-ago)))
		}
		return hits
	}
	pass(10_000, fit, time.Hour)
	pass(0, fit*3/4, 0)
	if hits := pass(0, fit*3/4, 0); hits != fit*3/4 {
		t.Errorf("a dataset that fits has not replaced an old one: %d hits", hits)
	}
	pass(0, fit*5/4, 0)
	if hits := pass(0, fit*5/4, 0); hits < fit/4 {
		t.Errorf("%d hits among %d blocks, of which %d fit", hits, fit*5/4, fit)
	}
}

func TestSpaceAndInodesAreLeftToOthers(t *testing.T) {
	dir := smallDisk(t, "size=32m,nr_inodes=200")
	synctest.Test(t, func(t *testing.T) {
		c := start(t, dir, Config{MaxBytes: dc.GiB, ReserveBytes: 8 * dc.MiB})
		check := func(when string) {
			c.CheckSpace()
			synctest.Wait()
			var st unix.Statfs_t
			must(t, unix.Statfs(dir, &st))
			if free := int64(st.Bavail) * st.Bsize; free < 10*dc.MiB || st.Ffree < 48 || c.Status().Blocks == 0 {
				t.Fatalf("%s: %d bytes and %d inodes are free: %+v", when, free, st.Ffree, c.Status())
			}
		}
		for n := range 30 {
			c.add(n, 0, dc.MiB)
		}
		check("with large blocks")
		must(t, os.WriteFile(dir+"/other", make([]byte, 9*dc.MiB), 0o600))
		check("after another program's write")
		for n := range 200 {
			c.add(100+n, 0, 1)
		}
		check("with small blocks")
		must(t, os.RemoveAll(c.dir))
		c.CheckSpace()
		synctest.Wait()
		if held, files := c.Reclaimable(); held != 0 || files != 0 {
			t.Errorf("a deleted cache counts %d bytes in %d files", held, files)
		}
		must(t, unix.Mount("", dir, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
		c.add(1, 0, 7)
		if s := c.Status(); s.Errors != 1 || s.DroppedBytes != 7 || s.PendingBytes != 0 {
			t.Errorf("on a read-only disk: %+v", s)
		}
	})
}

func TestFilesThatCannotBeListedStillCount(t *testing.T) {
	dir := smallDisk(t, "size=32m")
	synctest.Test(t, func(t *testing.T) {
		c := start(t, dir, Config{MaxBytes: 2 * unit})
		c.add(1, 0, unit)
		bucket := filepath.Dir(c.path(1))
		must(t, errors.Join(os.Rename(bucket, dir+"/moved"), os.Symlink(bucket, bucket)))
		c.add(2, 0, unit)
		if held, _ := c.Reclaimable(); held != 0 || c.has(t, 2, 0, unit) {
			t.Errorf("%d bytes count as free, or the limit is exceeded: %+v", held, c.Status())
		}
	})
}

func TestADiskThatHangsIsPassedBy(t *testing.T) {
	c := start(t, t.TempDir(), Config{})
	must(t, errors.Join(os.MkdirAll(filepath.Dir(c.path(1)), 0o700), unix.Mkfifo(c.path(1), 0o600)))
	if _, err := c.Read(id(1), 0, make([]byte, 1)); err == nil || c.has(t, 1, 0, 1) {
		t.Error("the first read must give up, and the second not try")
	}
	must(t, os.WriteFile(c.path(1), nil, 0)) // the open returns
}

func FuzzFile(f *testing.F) {
	f.Add(append(storedRange{from: 5, to: unit, last: true}.appendBounds(nil), 1, 2, 3, 4), uint16(9), uint16(100))
	f.Fuzz(func(t *testing.T, table []byte, off, length uint16) {
		stored := append(make([]byte, tableBytes), content[:2*unit]...)
		copy(stored[:tableBytes], table)
		dst := make([]byte, length)
		n, _ := blockFile{ReaderAt: bytes.NewReader(stored)}.read(int64(off), dst)
		if !bytes.HasPrefix(content[off:], dst[:n]) {
			t.Error("wrong bytes")
		}
	})
}

func TestACacheWhoseLinkIsDeletedCountsAsOnTheNodesDisk(t *testing.T) {
	dir := smallDisk(t, "size=64m")
	must(t, os.Symlink(smallDisk(t, "size=64m"), dir+"/cache"))
	synctest.Test(t, func(t *testing.T) {
		c := start(t, dir, Config{})
		c.add(1, 0, unit)
		must(t, os.Remove(dir+"/cache"))
		c.add(2, 0, unit)
		if _, files := c.Reclaimable(); files != 1 {
			t.Errorf("%d files count as free, want 1", files)
		}
		c.Release(func() bool { return false })
		if c.has(t, 2, 0, unit) {
			t.Error("the block was not released")
		}
	})
}
