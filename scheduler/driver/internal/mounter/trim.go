package mounter

import (
	"context"
	"math/rand/v2"
	"os"
	"time"
	"unsafe"

	"missingos/srv/dc/retry"
)

const (
	trimEvery = 10 * time.Second
	// lastTrimFor bounds how long the trim before an unmount delays the next holder, who does the rest.
	lastTrimFor = 5 * time.Second
)

// A trimmer gives the space of deleted files back to the cluster. The kernel remembers for each block group whether
// anything was freed since its last trim, so only the first pass of a mount looks at all free space.
type trimmer struct {
	fs   *filesystem
	stop context.CancelFunc
	done chan struct{}
}

func startTrimmer(fs *filesystem) *trimmer {
	ctx, stop := context.WithCancel(context.Background())
	t := &trimmer{fs: fs, stop: stop, done: make(chan struct{})}
	go func() {
		defer close(t.done)
		// Blocks become free just after the journal's write, so there is one more pass after the last.
		for last, beforeLast := "none", "none"; retry.Sleep(ctx, trimEvery); {
			written := fs.counter("session_write_kbytes")
			if written != beforeLast {
				t.pass(ctx)
			}
			last, beforeLast = written, last
		}
	}()
	return t
}

// pass begins at a random block group, so that short mounts of a large disk reach all of them in time.
func (t *trimmer) pass(ctx context.Context) {
	size, _ := t.fs.imageBytes() // 0 if the disk has failed
	groups := (size + groupBytes - 1) / groupBytes
	first := rand.Int64N(groups + 1)
	for i := int64(0); i < groups && ctx.Err() == nil; i++ {
		_ = Trim(t.fs.top, (first+i)%groups*groupBytes, groupBytes) // the file system may end before its image
	}
}

func (t *trimmer) finish() {
	t.stop()
	<-t.done
	ctx, cancel := context.WithTimeout(context.Background(), lastTrimFor)
	defer cancel()
	t.pass(ctx)
}

// Trim discards the free blocks in a range of the file system that dir is in.
func Trim(dir *os.File, off, length int64) error {
	const trim = 0xc0185879 // FITRIM, with a struct fstrim_range
	return ioctl(dir, trim, unsafe.Pointer(&[3]int64{off, length, 0}))
}
