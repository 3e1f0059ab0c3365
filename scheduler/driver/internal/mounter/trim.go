package mounter

import (
	"context"
	"os"
	"time"
	"unsafe"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

const (
	trimEvery = 10 * time.Second
	trimStep  = dc.GiB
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

func (t *trimmer) pass(ctx context.Context) {
	for off := int64(0); ctx.Err() == nil; off += trimStep {
		if Trim(t.fs.top, off, trimStep) != nil { // it is beyond the end, or the disk has failed
			return
		}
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
