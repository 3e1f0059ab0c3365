package mounter

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/retry"
)

const (
	trimEvery = 10 * time.Second
	// lastTrimFor bounds how long the trim before an unmount delays the next holder, who does the rest.
	// The groups that this mount has changed get lastChangedFor before that, since there may be no next holder.
	lastTrimFor    = 5 * time.Second
	lastChangedFor = 15 * time.Second
	// changedFor is when a changed group is trimmed early for the last time. A sync has freed its blocks by then.
	changedFor = 2 * syncEvery
)

// A trimmer gives the space of deleted files back to the cluster. The kernel remembers for each block group whether
// anything was freed since its last trim, so only the first pass of a mount looks at all free space.
type trimmer struct {
	fs   *filesystem
	stop context.CancelFunc
	done chan struct{}

	seen    []groupState
	changed map[int]time.Time // groups, with when their last change was seen

	failed  error        // the first error of the present pass
	failure atomic.Value // a string: the error of the last pass, or ""
}

func startTrimmer(fs *filesystem) *trimmer {
	ctx, stop := context.WithCancel(context.Background())
	t := &trimmer{fs: fs, stop: stop, done: make(chan struct{}), changed: map[int]time.Time{}}
	size, _ := fs.imageBytes()
	t.seen, _ = readGroupStates(fs.device, size)
	go func() {
		defer close(t.done)
		// Blocks become free just after the journal's write, so there is one more pass after the last.
		for last, beforeLast := "none", "none"; retry.Sleep(ctx, trimEvery); {
			written := fs.counter("session_write_kbytes")
			if written != beforeLast || t.problem() != "" {
				t.pass(ctx)
			}
			last, beforeLast = written, last
		}
	}()
	return t
}

// trimChanged trims the groups in which this mount may have freed blocks, and returns the size of a group.
func (t *trimmer) trimChanged(ctx context.Context) (bytesEach int64) {
	size, _ := t.fs.imageBytes() // 0 if the disk has failed
	now, bytesEach := readGroupStates(t.fs.device, size)
	for g, state := range now {
		if g < len(t.seen) && state != t.seen[g] || g >= len(t.seen) && !state.unused {
			t.changed[g] = time.Now()
		}
	}
	t.seen = now
	for g, at := range t.changed {
		if ctx.Err() != nil {
			break
		}
		if time.Since(at) > changedFor {
			delete(t.changed, g)
		}
		t.trim(int64(g)*bytesEach, bytesEach)
	}
	return bytesEach
}

// pass trims all groups, which can take minutes, and the changed ones first and in between. It begins at a random one,
// so that short mounts of a large disk reach all in time. Unused ones come last: only e2fsck makes one of a used one.
func (t *trimmer) pass(ctx context.Context) {
	t.failed = nil
	size, _ := t.fs.imageBytes() // 0 if the disk has failed
	each, changedAt := cmp.Or(t.trimChanged(ctx), groupBytes), time.Now()
	groups := (size + each - 1) / each
	first := rand.Int64N(groups + 1)
	for _, unused := range []bool{false, true} {
		for i := int64(0); i < groups && ctx.Err() == nil; i++ {
			if g := (first + i) % groups; unused == (g < int64(len(t.seen)) && t.seen[g].unused) {
				t.trim(g*each, each)
			}
			if time.Since(changedAt) > trimEvery {
				t.trimChanged(ctx)
				changedAt = time.Now()
			}
		}
	}
	if t.failed != nil {
		t.failure.Store(t.failed.Error())
	} else {
		t.failure.Store("")
	}
}

func (t *trimmer) trim(off, length int64) {
	// EINVAL: the file system ends before its image.
	if err := Trim(t.fs.top, off, length); !errors.Is(err, unix.EINVAL) {
		t.failed = cmp.Or(t.failed, err)
	}
}

// problem tells why the last pass has failed, or is empty. It may be called during a pass.
func (t *trimmer) problem() string {
	text, _ := t.failure.Load().(string)
	return text
}

func (t *trimmer) finish() {
	t.stop()
	<-t.done
	first, cancelFirst := context.WithTimeout(context.Background(), lastChangedFor)
	defer cancelFirst()
	t.trimChanged(first)
	ctx, cancel := context.WithTimeout(context.Background(), lastTrimFor)
	defer cancel()
	t.pass(ctx)
}

// Trim discards the free blocks in a range of the file system that dir is in.
func Trim(dir *os.File, off, length int64) error {
	const trim = 0xc0185879 // FITRIM, with a struct fstrim_range
	return ioctl(dir, trim, unsafe.Pointer(&[3]int64{off, length, 0}))
}
