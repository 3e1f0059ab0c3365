package datafs_test

import (
	"bytes"
	"context"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A database's habit: pages are overwritten here and there, and read on another node meanwhile. With DC_LONG for ten minutes.
func TestRandomOverwritesLeaveFewExtentsAndFewDeadBytes(t *testing.T) {
	const size, page = 12 * dc.MiB, 4096
	c := datatest.New(t, 3)
	a, b := mount(t, c, 1), mount(t, c, 2)
	source := rand.NewChaCha8([32]byte{})
	want, random, got := make([]byte, size), rand.New(source), make([]byte, 3*page)
	_, _ = source.Read(want)
	check(t, os.WriteFile(a+"/db", want, 0o644))
	w, r := open(t, a+"/db", unix.O_RDWR, 0), open(t, b+"/db", unix.O_RDONLY, 0)
	for round, began := 0, time.Now(); round < 40 || os.Getenv("DC_LONG") != "" && time.Since(began) < 10*time.Minute; round++ {
		for range 200 {
			off := random.IntN(size/page) * page
			_, _ = source.Read(want[off : off+page])
			_, err := unix.Pwrite(w, want[off:off+page], int64(off))
			check(t, err)
		}
		check(t, unix.Fsync(w))
		for range 10 {
			off := random.IntN(size - len(got))
			if _, err := unix.Pread(r, got, int64(off)); err != nil || !bytes.Equal(got, want[off:][:len(got)]) {
				t.Fatalf("round %d: other bytes at %d, %v", round, off, err)
			}
		}
	}
	st := stat(t, a+"/db")
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		content, err := c.Client(3).Content(dc.WithPrincipal(t.Context(), dc.System(3)), file.Ino(st.Ino), 0)
		check(t, err)
		held := c.Store(3).Stats().Bytes
		if len(content.Extents) < file.MaxExtentsPage && held < 2*size { // without compaction: 3,000, and three times its size
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d extents or more in %d bytes of blocks", len(content.Extents), held)
		}
	}
	wantContent(t, b+"/db", string(want))
	if now := stat(t, b+"/db"); now.Mtim != st.Mtim || now.Ctim != st.Ctim {
		t.Errorf("the times have changed: %v, were %v", now, st)
	}
}

// counted counts pages of extents and changes of attributes.
type counted struct {
	datafs.Service
	pages, sets atomic.Int64
}

func (s *counted) Content(ctx context.Context, ino file.Ino, from int64) (file.Content, error) {
	s.pages.Add(1)
	return s.Service.Content(ctx, ino, from)
}

func (s *counted) SetAttr(ctx context.Context, ino file.Ino, a file.SetAttr) (file.Attr, error) {
	s.sets.Add(1)
	return s.Service.SetAttr(ctx, ino, a)
}

func TestWhoJumpsAboutInAFileOfManyExtentsIsNotGivenAPageEachTime(t *testing.T) {
	const extents, apart = 3 * file.MaxExtentsPage, 1 << 20
	c := datatest.New(t, 3)
	service := &counted{Service: c.Client(2)}
	a, b := mount(t, c, 1), mountOf(t, service, 2)
	w := open(t, a+"/sparse", unix.O_CREAT|unix.O_WRONLY, 0o644)
	for i := range extents {
		_, err := unix.Pwrite(w, []byte{byte(i), byte(i >> 8)}, int64(i)*apart)
		check(t, err)
	}
	check(t, unix.Fsync(w))
	r, got := open(t, b+"/sparse", unix.O_RDONLY, 0), make([]byte, 2)
	for n := range 100 {
		i := n * 1237 % extents
		if _, err := unix.Pread(r, got, int64(i)*apart); err != nil || int(got[0])|int(got[1])<<8 != i {
			t.Fatalf("extent %d has %v, %v", i, got, err)
		}
	}
	if n := service.pages.Load(); n > 3 {
		t.Errorf("%d pages were fetched", n)
	}
}

func TestTimesGoWithTheLastCommit(t *testing.T) {
	c := datatest.New(t, 3)
	service := &counted{Service: c.Client(1)}
	a, b := mountOf(t, service, 1), mount(t, c, 2)
	for name, content := range map[string]string{"/inline": "small", "/block": pattern(20_000)} {
		fd := open(t, a+name, unix.O_CREAT|unix.O_WRONLY, 0o644)
		_, err := unix.Write(fd, []byte(content))
		check(t, err)
		check(t, unix.Futimes(fd, []unix.Timeval{{Sec: 5}, {Sec: 7}}))
		if st := stat(t, b+name); st.Atim.Sec != 5 || st.Mtim.Sec != 7 || st.Ctim.Sec < st.Mtim.Sec+1000 || service.sets.Load() != 0 {
			t.Errorf("%s: %+v, after %d commands of their own", name, st, service.sets.Load())
		}
		wantContent(t, b+name, content)
		before := stat(t, b+name)
		time.Sleep(10 * time.Millisecond) // more than a tick of ctime
		check(t, unix.Fchmod(fd, before.Mode&0o777))
		if stat(t, b+name).Ctim == before.Ctim || service.sets.Swap(0) != 1 {
			t.Errorf("%s: a later chmod that changes nothing else left ctime", name)
		}
	}
}
