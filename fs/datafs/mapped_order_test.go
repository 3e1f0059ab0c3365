package datafs_test

import (
	"context"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// heldWriteLog calls hold before it says which bytes were changed.
type heldWriteLog struct {
	*refusedClaims
	hold func()
}

func (l heldWriteLog) Written(ctx context.Context, ino file.Ino, after, upTo uint64) ([]file.Range, bool, error) {
	l.hold()
	return l.Data.Written(ctx, ino, after, upTo)
}

// Without a claim, the node checks a stored page against a change elsewhere. That page itself changes meanwhile.
func TestAPageIsCheckedAgainIfItChangesDuringItsCheck(t *testing.T) { // not parallel: a fork's close would publish
	c := datatest.New(t, 3)
	checking, read := make(chan struct{}), make(chan struct{})
	held, release := context.WithCancel(t.Context())
	defer release()
	service := heldWriteLog{&refusedClaims{Data: c.Client(2)}, sync.OnceFunc(func() {
		close(checking)
		<-held.Done()
	})}
	a, b := mountOf(t, service, 2)+"/f", mount(t, c, 1)+"/f"
	writeUnheard := func(off int) {
		c.Deafen(2, true)
		defer c.Deafen(2, false)
		writeAt(t, b, "B", int64(off))
	}
	rest := strings.Repeat(".", os.Getpagesize()-2)
	write(t, a, ".."+rest+".")
	store := child(t, storePath+"="+a)
	store("0")
	service.refusal.Store(dc.Errorf(dc.Unavailable, "claim", "", "no answer"))
	writeUnheard(os.Getpagesize())
	go func() {
		defer close(read)
		_, _ = os.ReadFile(a) // the kernel writes the page back, and may report the refusal here too
	}()
	select {
	case <-checking:
	case <-time.After(time.Minute):
		t.Fatal("the page is not checked")
	}
	writeUnheard(1)
	release()
	<-read
	service.refusal.Store(nil)
	if answer := store("sync"); strings.Contains(answer, "<nil>") {
		t.Errorf("the mapping process says %q, want an error", answer)
	}
	wantContent(t, b, ".B"+rest+"B")
}

// lateBuffer loses file.ClaimBuffer when lost is set, and then takes longer to grant it than a write waits for a drop.
type lateBuffer struct {
	*client.Data
	lost atomic.Bool
}

func (l *lateBuffer) Claim(ctx context.Context, ino file.Ino, want file.Claim, reclaim bool) error {
	if want&file.ClaimBuffer != 0 && l.lost.Load() {
		time.Sleep(1500 * time.Millisecond)
		l.lost.Store(false)
	}
	return l.Data.Claim(ctx, ino, want, reclaim)
}

func (l *lateBuffer) Claimed(ino file.Ino) (file.Claim, uint64, error) {
	modes, buffer, err := l.Data.Claimed(ino)
	if l.lost.Load() {
		return modes &^ file.ClaimBuffer, 0, err
	}
	return modes, buffer, err
}

func TestOpensAndLocksWaitForTheSlowWriteBackOfAnotherConnection(t *testing.T) {
	needCachedHandles(t)
	service := &lateBuffer{Data: datatest.New(t, 1, datatest.LongLeases()).Client(1)}
	n := mountCounted(t, service)
	task := n.pagingTask(t, &synth.Guest{})
	write(t, n.data+"/f", "..")
	store := child(t, storePath+"="+n.data+"/f")
	wantRead := func(fd int, after, want string) {
		t.Helper()
		got := make([]byte, len(want))
		if _, err := unix.Pread(fd, got, 0); err != nil || string(got) != want {
			t.Errorf("after the %s: read %q, %v; want %q", after, got, err, want)
		}
	}

	store("0")
	service.lost.Store(true)
	fd := open(t, task+"/f", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	wantRead(fd, "open", "S.")

	store("1")
	service.lost.Store(true)
	check(t, unix.Flock(fd, unix.LOCK_SH))
	wantRead(fd, "lock", "SS")
}
