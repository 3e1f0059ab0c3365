package block

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/tests/need"
)

// newFilesystem returns the top of an empty filesystem on a loop device. It is attached nowhere, so it ends with this
// process at the latest.
func newFilesystem(t *testing.T, kind string) *os.File {
	if unix.Access("/dev/loop-control", unix.W_OK) != nil || os.Geteuid() != 0 {
		t.Skip("it takes root and loop devices")
	}
	need.Program(t, "mkfs."+kind)
	image, dir := filepath.Join(t.TempDir(), "image"), t.TempDir()
	check(t, os.WriteFile(image, nil, 0o600))
	check(t, os.Truncate(image, 512*dc.MiB))
	if out, err := exec.Command("mkfs."+kind, "-q", image).CombinedOutput(); err != nil {
		t.Fatalf("mkfs: %v\n%s", err, out)
	}
	if out, err := exec.Command("mount", "-o", "loop", image, dir).CombinedOutput(); err != nil {
		if known, _ := os.ReadFile("/proc/filesystems"); !bytes.Contains(known, []byte(kind)) {
			t.Skip("the kernel lacks ", kind)
		}
		t.Fatalf("mount: %v\n%s", err, out)
	}
	top, err := os.Open(dir)
	check(t, unix.Unmount(dir, unix.MNT_DETACH))
	check(t, err)
	t.Cleanup(func() { top.Close() })
	return top
}

func usedBytes(t *testing.T, top *os.File) int64 {
	var st unix.Statfs_t
	check(t, unix.Syncfs(int(top.Fd())))
	check(t, unix.Fstatfs(int(top.Fd()), &st))
	return int64(st.Blocks-st.Bfree) * st.Bsize
}

func TestDeletedBlocksFreeTheirSpaceOnEachFilesystem(t *testing.T) {
	const writers, blocks = 4, 400
	noise := randomBytes(1, dc.MiB)
	sizes := [7]int{3_000, 20_000, 100_000, 200_000, 60_000, 9_000, 300_000}
	content := func(n uint64) []byte { return noise[n:][:sizes[n%7]] }
	for _, kind := range []string{"ext4", "xfs", "btrfs"} {
		t.Run(kind, func(t *testing.T) {
			top := newFilesystem(t, kind)
			cfg := Config{Dir: fmt.Sprintf("/proc/self/fd/%d/blocks", top.Fd())}
			s := open(t, cfg)
			var writing sync.WaitGroup
			for w := range uint64(writers) {
				writing.Go(func() {
					for n := w; n < blocks; n += writers {
						if err := s.Put(file.BlockID{Node: 1, Seq: n}, 1, content(n)); err != nil {
							t.Error(err)
						}
					}
				})
			}
			writing.Wait()
			used, stored := usedBytes(t, top), s.Stats().Bytes
			for n := range uint64(blocks) {
				if n%5 != 0 {
					check(t, s.Delete([]file.BlockID{{Node: 1, Seq: n}}))
				}
			}
			check(t, s.checkpoint(true))
			freeAll(s)
			freed, deleted := used-usedBytes(t, top), stored-s.Stats().Bytes
			if t.Logf("deleting %d bytes has freed %d", deleted, freed); freed < deleted*9/10 {
				t.Fail()
			}

			kill(s)
			check(t, os.Remove(filepath.Join(cfg.Dir, checkpointName)))
			s = open(t, cfg)
			defer s.Close()
			for n := range uint64(blocks) {
				got := make([]byte, len(content(n)))
				_, err := s.Read(file.BlockID{Node: 1, Seq: n}, 0, got)
				if there := err == nil && bytes.Equal(got, content(n)); there != (n%5 == 0) {
					t.Errorf("block %d after a scan: %v", n, err)
				}
			}
		})
	}
}

// The test fills the gap again, which is how ZFS shows one that is smaller than its records.
func TestAGapThatStaysFilledIsPunchedOnce(t *testing.T) {
	s := open(t, unsynced(Config{Dir: t.TempDir()}))
	defer s.Close()
	ids := []file.BlockID{s.NewID(), s.NewID()}
	for _, id := range ids {
		check(t, s.Put(id, 1, []byte("x")))
	}
	check(t, s.Delete(ids[:1]))
	for pass, want := range []byte{0, 1, 1} {
		b := []byte{1}
		_, err := s.active.f.WriteAt(b, 0)
		check(t, err)
		check(t, s.checkpoint(true))
		freeAll(s)
		if _, err := s.active.f.ReadAt(b, 0); err != nil || b[0] != want {
			t.Errorf("pass %d has left %d, %v; want %d", pass, b[0], err, want)
		}
	}
}
