package datafs_test

import (
	"bytes"
	"context"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"missingos/fs/datafs"
	"missingos/srv/data/writeback"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const testImageBytes = 2 * dc.MiB

// mountImage makes a node the holder of d/disk.img, and opens that there.
func (r *diskRig) mountImage(node dc.NodeID) *datafs.Image {
	r.Helper()
	held := r.attach(r.attr("d/disk.img"), node, false)
	image, err := r.files[node-1].OpenImage(r.job(0), held.Ino, held.Disk.Token)
	check(r.T, err)
	check(r.T, image.Grow(r.job(0), testImageBytes))
	return image
}

func TestAnImageBehavesAsAnArrayOfBytes(t *testing.T) {
	r := newDiskRig(t)
	r.disk("d")
	ctx, source := r.job(0), rand.NewChaCha8([32]byte{})
	random, want := rand.New(source), make([]byte, testImageBytes)
	copy(want, "ext4")
	image := r.mountImage(1)
	defer func() { image.Close() }()
	for step := range 300 {
		off := 512 * random.Int64N(testImageBytes/512)
		end := min(off+512<<random.IntN(10), testImageBytes)
		switch n := random.IntN(20); {
		case n < 10:
			_, _ = source.Read(want[off:end])
			check(t, image.WriteAt(ctx, want[off:end], off))
		case n < 16:
			clear(want[off:end])
			for off < end {
				var err error
				off, err = image.Discard(ctx, off, end)
				check(t, err)
			}
		case n < 19:
			check(t, image.Flush(ctx))
		default:
			check(t, image.Flush(ctx))
			image.Close()
			image = r.mountImage(dc.NodeID(1 + random.IntN(2)))
		}
		if step%10 == 0 {
			got := make([]byte, testImageBytes)
			if check(t, image.ReadAt(ctx, got, 0)); !bytes.Equal(got, want) {
				t.Fatalf("the image differs after step %d", step)
			}
		}
	}
	r.wantError("a write beyond the end", image.WriteAt(ctx, want[:2], testImageBytes-1), dc.Invalid)
}

func TestAnEarlierHolderNeitherWritesNorReadsAnImage(t *testing.T) {
	r := newDiskRig(t)
	r.disk("d")
	ctx, got := r.job(0), make([]byte, 4)
	reader, err := os.Open(r.a + "d/disk.img") // it keeps the inode on node 1
	check(t, err)
	defer reader.Close()
	earlier, later := r.mountImage(1), r.mountImage(2)
	check(t, later.WriteAt(ctx, []byte("next"), 0))
	check(t, later.Flush(ctx))
	later.Close()

	_ = earlier.WriteAt(ctx, []byte("late"), 0) // it may be buffered
	r.wantError("a flush", earlier.Flush(ctx), dc.Stale)
	r.wantError("another flush", earlier.Flush(ctx), dc.Stale)
	r.wantError("a read", earlier.ReadAt(ctx, got, 0), dc.Stale)
	earlier.Close()

	again := r.mountImage(1)
	defer again.Close()
	if check(t, again.ReadAt(ctx, got, 0)); string(got) != "next" {
		t.Errorf("the image has %q", got)
	}
}

// unanswered applies the first commit while silent is set, and answers none.
type unanswered struct {
	*writeback.Cache
	silent, applied atomic.Bool
}

func (u *unanswered) Commit(ctx context.Context, c file.Commit) (file.Attr, error) {
	if !u.silent.Load() {
		return u.Cache.Commit(ctx, c)
	}
	if !u.applied.Swap(true) {
		_, _ = u.Cache.Commit(ctx, c)
	}
	return file.Attr{}, dc.Unavailable
}

func TestAHolderDoesNotTakeItsOwnCommitForAnotherNodes(t *testing.T) {
	r := newDiskRig(t)
	held, ctx, service := r.attach(r.disk("d"), 3, false), r.job(0), &unanswered{Cache: r.c.Files(3)}
	_, fs := mountRoom(t, service, 3)
	image, err := fs.Files().OpenImage(ctx, held.Ino, held.Disk.Token)
	check(t, err)
	defer image.Close()
	service.silent.Store(true)
	for _, text := range []string{"lost", "last"} {
		check(t, image.WriteAt(ctx, []byte(text), 0))
		r.wantError("a flush without an answer", image.Flush(ctx), dc.Unavailable)
	}
	r.c.Oversleep(3, time.Hour) // which ends its claim
	service.silent.Store(false)
	check(t, image.Flush(ctx))
	r.wantImage("d", "last", held.Disk)
}
