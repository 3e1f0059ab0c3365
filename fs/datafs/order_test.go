package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/client"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// refusedClaims is a client that, while it has a refusal, has no claims and gets that error when it asks for one.
type refusedClaims struct {
	*client.Data
	refusal atomic.Pointer[dc.Error]
}

func (r *refusedClaims) Claim(ctx context.Context, ino file.Ino, want file.Claim, reclaim bool) error {
	if err := r.refusal.Load(); err != nil {
		return err
	}
	return r.Data.Claim(ctx, ino, want, reclaim)
}

func (r *refusedClaims) Claimed(ino file.Ino) (file.Claim, uint64, error) {
	if r.refusal.Load() != nil {
		return 0, 0, nil
	}
	return r.Data.Claimed(ino)
}

func TestAWriteIsKeptWithoutAClaim(t *testing.T) { // not parallel: a fork's close would publish
	service := &refusedClaims{Data: datatest.New(t, 1).Client(1)}
	dir := mountOf(t, service, 1)
	t.Run("a signal ends the wait for a new leader", func(t *testing.T) {
		fd := open(t, dir+"/signal", unix.O_CREAT|unix.O_WRONLY, 0o644)
		service.refusal.Store(dc.Errorf(dc.Interrupted, "claim", "", "interrupted"))
		_, err := unix.Write(fd, []byte("kept"))
		service.refusal.Store(nil)
		check(t, errors.Join(err, unix.Fsync(fd)))
		wantContent(t, dir+"/signal", "kept")
	})
	t.Run("the leader has not heard that all nodes are upgraded", func(t *testing.T) {
		service.refusal.Store(dc.Errorf(dc.Unsupported, "format", "", "a node is not upgraded"))
		check(t, os.WriteFile(dir+"/upgrade", []byte("kept"), 0o644))
		wantContent(t, dir+"/upgrade", "kept")
	})
}

func TestANodeThatWasCutOffKeepsItsPartOfAFileOfManyExtents(t *testing.T) { // not parallel, likewise
	c := datatest.New(t, 3)
	a, b := mount(t, c, 2), mount(t, c, 1)
	const last = 2 * (file.MaxExtentsPage + 100)
	files := []struct {
		name         string
		first, later int64 // where the node that is cut off writes, and then the other, counted from last
		want         string
		wantSync     error
	}{
		{"/own", 0, 1, "aB", nil},
		{"/hole", 1, 0, "Ba", nil},
		{"/same", 0, 0, "B", unix.ESTALE},
	}
	var fds []int
	for _, f := range files {
		fd := open(t, a+f.name, unix.O_CREAT|unix.O_WRONLY, 0o644)
		for off := int64(0); off <= last; off += 2 {
			_, err := unix.Pwrite(fd, []byte("."), off)
			check(t, err)
		}
		check(t, unix.Fsync(fd))
		fds = append(fds, open(t, a+f.name, unix.O_WRONLY, 0))
	}
	for i, f := range files {
		_, err := unix.Pwrite(fds[i], []byte("a"), last+f.first)
		check(t, err)
	}
	c.Deafen(2, true)
	defer c.Deafen(2, false)
	for _, f := range files {
		fd := open(t, b+f.name, unix.O_WRONLY, 0)
		_, err := unix.Pwrite(fd, []byte("B"), last+f.later)
		check(t, errors.Join(err, unix.Fsync(fd)))
	}
	c.Deafen(2, false)
	for i, f := range files {
		wantErr(t, unix.Fsync(fds[i]), f.wantSync)
		got, err := os.ReadFile(b + f.name)
		check(t, err)
		if end := string(got[last:]); end != f.want {
			t.Errorf("%s ends in %q, want %q", f.name, end, f.want)
		}
	}
}

// The other node has written the files, and this one knows only their first page of extents.
func TestConflictsAreExactInAFileOfManyExtents(t *testing.T) { // not parallel, likewise
	c := datatest.New(t, 3)
	a, b := mount(t, c, 2), mount(t, c, 1)
	const last = 2 * (file.MaxExtentsPage + 100)
	files := []struct {
		name     string
		change   func(fd int) error
		want     string
		wantSync error
	}{
		{"/elsewhere", func(fd int) error { return pwrite(fd, "B", 0) }, "a", nil},
		{"/punched", func(fd int) error {
			return unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, last, 1)
		}, "\x00", unix.ESTALE},
		{"/cut", func(fd int) error {
			return errors.Join(unix.Ftruncate(fd, last), unix.Ftruncate(fd, last+1))
		}, "\x00", unix.ESTALE},
	}
	var fds []int
	for _, f := range files {
		fd := open(t, b+f.name, unix.O_CREAT|unix.O_WRONLY, 0o644)
		for off := int64(0); off <= last; off += 2 {
			check(t, pwrite(fd, ".", off))
		}
		check(t, unix.Fsync(fd))
		fds = append(fds, open(t, a+f.name, unix.O_WRONLY, 0))
	}
	for _, fd := range fds {
		check(t, pwrite(fd, "a", last))
	}
	c.Deafen(2, true)
	defer c.Deafen(2, false)
	for _, f := range files {
		fd := open(t, b+f.name, unix.O_WRONLY, 0)
		check(t, errors.Join(f.change(fd), unix.Fsync(fd)))
	}
	c.Deafen(2, false)
	for i, f := range files {
		synced := unix.Fsync(fds[i])
		got, err := os.ReadFile(b + f.name)
		check(t, err)
		if end := string(got[last:]); end != f.want || !errors.Is(synced, f.wantSync) {
			t.Errorf("%s ends in %q, and fsync returns %v; want %q, %v", f.name, end, synced, f.want, f.wantSync)
		}
	}
}

func TestNewFilesNeedNoRequestForClaims(t *testing.T) {
	t.Parallel()
	const files = 40
	var requests atomic.Int32
	count := func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if _, ok := request.(*dcpb.DataClaimRequest); ok {
			requests.Add(1)
		}
		return deliver(ctx)
	}
	dir := mount(t, datatest.New(t, 1, datatest.LongLeases(), datatest.Through(count)), 1)
	for i := range files {
		write(t, fmt.Sprint(dir, "/", i), "small")
		wantContent(t, fmt.Sprint(dir, "/", i), "small")
	}
	if got := requests.Load(); got >= files { // a few may follow a lease that has lapsed
		t.Errorf("%d requests for claims on %d new files", got, files)
	}
}

// A commit can be on its way, or be retried, for longer than its node's claim lasts.
func TestADelayedCommitUndoesNothing(t *testing.T) { // not parallel: a fork's close would publish
	for _, tt := range []struct {
		name     string
		change   func(t *testing.T, fd int, path string)
		want     string
		wantSync error
	}{
		{"same bytes", func(t *testing.T, fd int, _ string) { syncAt(t, fd, "B", 1) }, ".B....", unix.ESTALE},
		{"other bytes", func(t *testing.T, fd int, _ string) { syncAt(t, fd, "B", 4) }, "aa..B.", nil},
		{"same bytes, old time", func(t *testing.T, fd int, path string) {
			before, err := os.Stat(path)
			check(t, err)
			syncAt(t, fd, "B", 1)
			check(t, os.Chtimes(path, before.ModTime(), before.ModTime()))
		}, ".B....", unix.ESTALE},
	} {
		t.Run(tt.name, func(t *testing.T) {
			sent, arrive := make(chan struct{}), make(chan struct{})
			c := datatest.New(t, 3, datatest.Through(delayCommit("aa", sent, arrive)))
			a, b := mount(t, c, 2)+"/f", mount(t, c, 1)+"/f"
			write(t, a, "......")
			early := open(t, a, unix.O_WRONLY, 0)
			put(t, early, "aa")
			synced := make(chan error, 1)
			go func() { synced <- unix.Fsync(early) }()
			<-sent
			heal := sync.OnceFunc(func() { c.Deafen(2, false); close(arrive) })
			defer heal()
			c.Deafen(2, true)
			tt.change(t, open(t, b, unix.O_WRONLY, 0), b)
			heal()
			wantErr(t, <-synced, tt.wantSync)
			wantContent(t, b, tt.want)
		})
	}
}

// The node hears of the other's change before it has its claim back, and so before it has dropped what that overtook.
func TestOvertakenWritesHideNoLaterChange(t *testing.T) { // not parallel: a fork's close would publish
	c := datatest.New(t, 3)
	service := &refusedClaims{Data: c.Client(2)}
	a, b := mountOf(t, service, 2), mount(t, c, 1)
	files := []struct {
		name     string
		change   func(fd int) error
		want     string
		wantSync error
	}{
		{"/same", func(fd int) error { return pwrite(fd, "B", 3) }, "...B..", unix.ESTALE},
		{"/other", func(fd int) error { return pwrite(fd, "B", 0) }, "B.aa..", nil},
		{"/cut", func(fd int) error { return unix.Ftruncate(fd, 1) }, ".", unix.ESTALE},
	}
	var writers, readers []int
	for _, f := range files {
		write(t, b+f.name, "......")
		writers, readers = append(writers, open(t, a+f.name, unix.O_WRONLY, 0)), append(readers, open(t, a+f.name, 0, 0))
	}
	for _, fd := range writers {
		check(t, pwrite(fd, "aa", 2))
	}
	service.refusal.Store(dc.Errorf(dc.Unavailable, "claim", "", "no answer"))
	c.Deafen(2, true)
	defer c.Deafen(2, false)
	for _, f := range files {
		fd := open(t, b+f.name, unix.O_WRONLY, 0)
		check(t, errors.Join(f.change(fd), unix.Fsync(fd)))
	}
	c.Deafen(2, false)
	for i, f := range files {
		var st unix.Stat_t
		check(t, unix.Fstat(readers[i], &st))
		got := make([]byte, 16)
		n, err := unix.Pread(readers[i], got, 0)
		check(t, err)
		if string(got[:n]) != f.want || st.Size != int64(len(f.want)) {
			t.Errorf("%s has the size %d and the content %q, want %q", f.name, st.Size, got[:n], f.want)
		}
	}
	service.refusal.Store(nil)
	for i, f := range files {
		wantErr(t, unix.Fsync(writers[i]), f.wantSync)
		wantContent(t, b+f.name, f.want)
	}
}

// The node hears of the other's change, and then has to buffer a page without the claim.
func TestAPageThatIsBufferedWithoutAClaimUndoesNothing(t *testing.T) { // not parallel, likewise
	c := datatest.New(t, 3)
	service := &refusedClaims{Data: c.Client(2)}
	a, b := mountOf(t, service, 2)+"/f", mount(t, c, 1)+"/f"
	write(t, a, "...")
	store := child(t, storePath+"="+a)
	store("0")
	service.refusal.Store(dc.Errorf(dc.Unavailable, "claim", "", "no answer"))
	c.Deafen(2, true)
	defer c.Deafen(2, false)
	writeAt(t, b, "B", 1)
	c.Deafen(2, false)
	_, _ = os.ReadFile(a) // the kernel writes the page back, and may report the refusal here too
	wantContent(t, a, ".B.")
	service.refusal.Store(nil)
	if answer := store("sync"); strings.Contains(answer, "<nil>") {
		t.Errorf("the mapping process says %q, want an error", answer)
	}
	wantContent(t, b, ".B.")
}

func syncAt(t *testing.T, fd int, text string, off int64) {
	t.Helper()
	_, err := unix.Pwrite(fd, []byte(text), off)
	check(t, errors.Join(err, unix.Fsync(fd)))
}

// tar and cp -p set the times in the commit, and two nodes may well set the same.
func TestADelayedCommitWithTimesUndoesNothing(t *testing.T) { // not parallel: a fork's close would publish
	sent, arrive := make(chan struct{}), make(chan struct{})
	c := datatest.New(t, 3, datatest.Through(delayCommit("aa", sent, arrive)))
	a, b := mount(t, c, 2)+"/f", mount(t, c, 1)+"/f"
	write(t, a, "......")
	put(t, open(t, a, unix.O_WRONLY, 0), "aa")
	fixed, dated := time.Unix(5, 0), make(chan error, 1)
	go func() { dated <- os.Chtimes(a, fixed, fixed) }()
	<-sent
	heal := sync.OnceFunc(func() { c.Deafen(2, false); close(arrive) })
	defer heal()
	c.Deafen(2, true)
	syncAt(t, open(t, b, unix.O_WRONLY, 0), "B", 1)
	check(t, os.Chtimes(b, fixed, fixed))
	heal()
	<-dated
	wantContent(t, b, ".B....")
}

// delayCommit holds the first commit of the given inline bytes from when it closes sent until arrive is closed.
func delayCommit(inline string, sent chan<- struct{}, arrive <-chan struct{}) datatest.Between {
	var first sync.Once
	return func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if q, ok := request.(*dcpb.DataCommitRequest); ok && string(q.Inline) == inline {
			first.Do(func() { close(sent); <-arrive })
		}
		return deliver(ctx)
	}
}

func TestATruncateOvertakesWritesBeyondTheOldEnd(t *testing.T) { // not parallel: a fork's close would publish
	c := datatest.New(t, 3)
	a, b := mount(t, c, 2), mount(t, c, 1)
	write(t, b+"/f", pattern(100))
	fd := open(t, a+"/f", unix.O_WRONLY, 0)
	check(t, pwrite(fd, pattern(100), 100))
	c.Deafen(2, true)
	defer c.Deafen(2, false)
	write(t, b+"/f", "new")
	c.Deafen(2, false)
	wantErr(t, unix.Fsync(fd), unix.ESTALE)
	wantContent(t, b+"/f", "new")
}
