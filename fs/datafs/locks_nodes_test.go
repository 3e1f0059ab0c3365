package datafs_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// lockRange is fcntl(2) on n bytes from start.
func lockRange(fd, cmd int, typ int16, start, n int64) error {
	return unix.FcntlFlock(uintptr(fd), cmd, &unix.Flock_t{Type: typ, Start: start, Len: n})
}

func pwrite(fd int, s string, off int64) error {
	_, err := unix.Pwrite(fd, []byte(s), off)
	return err
}

// Neighbours in one page are locked, read and written on two nodes at once.
func TestNoUpdateOfALockedRecordIsLost(t *testing.T) {
	a, b := two(t)
	const records, rounds = 3, 50
	write(t, a+"/f", string(make([]byte, 8*records)))
	var g errgroup.Group
	for w := range 2 * records {
		fd, at := open(t, []string{a, b}[w%2]+"/f", unix.O_RDWR, 0), int64(w/2*8)
		g.Go(func() (err error) {
			for i := 0; i < rounds && err == nil; i++ {
				if err = lockRange(fd, unix.F_OFD_SETLKW, unix.F_WRLCK, at, 8); err != nil {
					break
				}
				p := make([]byte, 8)
				_, err = unix.Pread(fd, p, at)
				binary.BigEndian.PutUint64(p, binary.BigEndian.Uint64(p)+1)
				err = errors.Join(err, pwrite(fd, string(p), at), lockRange(fd, unix.F_OFD_SETLK, unix.F_UNLCK, at, 8))
			}
			return err
		})
	}
	check(t, g.Wait())
	wantContent(t, b+"/f", strings.Repeat(string(binary.BigEndian.AppendUint64(nil, 2*rounds)), records))
}

func TestALaterWriteElsewhereDoesNotHideTheLastHolders(t *testing.T) {
	a, b := two(t)
	write(t, a+"/f", "..")
	x, y := open(t, a+"/f", unix.O_RDWR, 0), open(t, b+"/f", unix.O_RDWR, 0)
	check(t, lockRange(x, unix.F_OFD_SETLK, unix.F_WRLCK, 0, 1))
	check(t, pwrite(x, "a", 0))
	check(t, pwrite(y, "b", 1))
	content(y) // the kernel has the page, as of the latest mtime that there will be
	check(t, lockRange(x, unix.F_OFD_SETLK, unix.F_UNLCK, 0, 1))
	check(t, lockRange(y, unix.F_OFD_SETLK, unix.F_WRLCK, 0, 1))
	if got, want := content(y), `2 bytes, "ab"`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// refusing publishes nothing while it is told so.
type refusing struct {
	datafs.Service
	on atomic.Bool
}

func (r *refusing) Commit(ctx context.Context, c file.Commit) (file.Attr, error) {
	if r.on.Load() {
		return file.Attr{}, dc.Errorf(dc.NoSpace, "commit", "", "the test says so")
	}
	return r.Service.Commit(ctx, c)
}

func TestLostLocksMakeDescriptorsStale(t *testing.T) {
	c := datatest.New(t, 2)
	s := &refusing{Service: c.Client(2)}
	a, b := mount(t, c, 1), mountOf(t, s, 2)
	write(t, a+"/f", "before")
	fd, bystander := open(t, b+"/f", unix.O_RDWR, 0), open(t, b+"/g", unix.O_RDWR|unix.O_CREAT, 0o644)
	check(t, unix.Flock(fd, unix.LOCK_EX))
	s.on.Store(true)
	check(t, pwrite(fd, "unsafe", 0))
	content(fd)
	c.Oversleep(2, file.LockTTL)
	s.on.Store(false)

	_, err := unix.Pread(fd, make([]byte, 1), 0)
	wantErr(t, err, unix.ESTALE)
	wantContent(t, b+"/f", "before")
	wantErr(t, pwrite(fd, "x", 0), unix.ESTALE)
	wantErr(t, unix.Fsync(fd), unix.ESTALE)
	wantErr(t, unix.Ftruncate(fd, 0), unix.ESTALE)
	wantErr(t, unix.Fallocate(fd, 0, 0, 100), unix.ESTALE)
	wantErr(t, unix.Flock(fd, unix.LOCK_EX), unix.ESTALE)
	wantErr(t, unix.Flock(fd, unix.LOCK_UN), unix.ESTALE)
	wantContent(t, a+"/f", "before")

	write(t, b+"/f", "opened again")
	wantContent(t, a+"/f", "opened again")
	check(t, unix.Flock(bystander, unix.LOCK_EX))
}

func TestWhatCannotBePublishedUnderItsLockIsNotAfter(t *testing.T) {
	c := datatest.New(t, 2)
	s := &refusing{Service: c.Client(2)}
	a, b := mount(t, c, 1), mountOf(t, s, 2)
	write(t, a+"/f", "before")
	next, fd := open(t, a+"/f", unix.O_RDWR, 0), open(t, b+"/f", unix.O_RDWR, 0)
	check(t, lockRange(fd, unix.F_SETLK, unix.F_WRLCK, 0, 0))
	s.on.Store(true)
	check(t, pwrite(fd, "unsafe", 0))
	wantErr(t, lockRange(fd, unix.F_SETLK, unix.F_UNLCK, 0, 0), unix.ENOSPC)
	wantErr(t, lockRange(next, unix.F_SETLK, unix.F_WRLCK, 0, 0), unix.EAGAIN)
	dup, err := unix.Dup(fd)
	check(t, err)
	wantErr(t, unix.Close(dup), unix.ENOSPC)
	check(t, lockRange(next, unix.F_SETLK, unix.F_WRLCK, 0, 0))
	s.on.Store(false)
	wantErr(t, unix.Fsync(fd), unix.ESTALE)
	wantContent(t, a+"/f", "before")
}

func TestLocksAreListedWithThePathsThatTheReaderMaySee(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can be other users")
	}
	c := datatest.New(t, 2)
	a, b := mount(t, c, 1), mount(t, c, 2)
	check(t, os.MkdirAll(a+"/team/open", 0o755))
	check(t, os.Chown(a+"/team", 0, 77))
	check(t, os.Chmod(a+"/team", 0o751))
	const name = "/team/open/f\tg"
	check(t, lockRange(open(t, b+name, unix.O_RDWR|unix.O_CREAT, 0o644), unix.F_SETLK, unix.F_RDLCK, 5, 10))
	rest := fmt.Sprintf("\theld\tshared\tn2\t%d\tfcntl\t5-14\t%d\n", os.Getpid(), stat(t, a+name).Ino)
	wantContent(t, a+"/.dc/locks", "team/open/f%09g"+rest)
	for group, path := range map[int]string{77: "team/open/f%09g", 78: "?"} {
		var got []byte
		check(t, asUser(1000+group, []int{group}, func() (err error) {
			got, err = os.ReadFile(a + "/.dc/locks")
			return err
		}))
		if string(got) != path+rest {
			t.Errorf("group %d: got %q, want %q", group, got, path+rest)
		}
	}
}

// witness notes the threads that ask for attributes.
type witness struct {
	datafs.Service
	threads sync.Map
}

func (w *witness) Stat(ctx context.Context, ino file.Ino, access uint32) (file.Attr, error) {
	p, _ := dc.PrincipalOf(ctx)
	w.threads.Store(int(p.PID), true)
	return w.Service.Stat(ctx, ino, access)
}

// If it had, a daemon that is killed while pages are dropped would wait for itself for ever.
func TestTheThreadThatDropsPagesHasNoDescriptorOfFUSE(t *testing.T) {
	c := datatest.New(t, 2)
	w := &witness{Service: c.Client(2)}
	a, b := mount(t, c, 1), mountOf(t, w, 2)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	fd := open(t, b+"/f", unix.O_RDWR|unix.O_CREAT, 0o644)
	byNumber := fmt.Sprintf("%s/../.dc-pages-%d", b, stat(t, b+"/f").Ino)
	wantErr(t, unix.Access(byNumber, unix.F_OK), unix.ENOENT) // no other thread has its way to files
	write(t, a+"/f", "changed")
	check(t, os.Remove(a+"/f")) // it needs no name
	w.threads.Clear()
	check(t, unix.Flock(fd, unix.LOCK_EX))
	w.threads.Delete(unix.Gettid())
	var links []string
	for thread := range w.threads.Range {
		its, _ := filepath.Glob(fmt.Sprintf("/proc/self/task/%d/fd/*", thread))
		links = append(links, its...)
	}
	if len(links) == 0 {
		t.Error("no other thread has come for the file")
	}
	for _, link := range links {
		if to, _ := os.Readlink(link); to == "/dev/fuse" {
			t.Errorf("%s is %s", link, to)
		}
	}
}

func (r *refusing) Append(ctx context.Context, a file.Append) (file.Attr, int64, error) {
	if r.on.Load() {
		return file.Attr{}, 0, dc.Errorf(dc.NoSpace, "append", "", "the test says so")
	}
	return r.Service.Append(ctx, a)
}

func TestAppendsBehindOnesThatFailedAreHandedOverToo(t *testing.T) {
	c := datatest.New(t, 2)
	s := &refusing{Service: c.Client(2)}
	a, b := mount(t, c, 1), mountOf(t, s, 2)
	fd := open(t, b+"/f", unix.O_WRONLY|unix.O_CREAT|unix.O_APPEND, 0o644)
	check(t, unix.Flock(fd, unix.LOCK_EX))
	s.on.Store(true)
	check(t, pwrite(fd, "one ", 0))
	wantErr(t, unix.Fsync(fd), unix.ENOSPC)
	s.on.Store(false)
	check(t, pwrite(fd, "two", 0))
	check(t, unix.Flock(fd, unix.LOCK_UN))
	wantContent(t, a+"/f", "one two")
}
