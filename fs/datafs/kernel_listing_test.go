package datafs_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
)

// openCached gives a rewound descriptor that the kernel has just listed from its cache.
func (n *countedNode) openCached(t *testing.T, dir string) (fd int) {
	t.Helper()
	eventually(t, func() (err error) {
		fd, err = unix.Open(dir, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		check(t, err)
		before := n.readDirs.Load()
		if entries(fd); n.readDirs.Load() != before {
			return errors.Join(errors.New("the listing is not cached"), unix.Close(fd))
		}
		return nil
	})
	t.Cleanup(func() { check(t, unix.Close(fd)) })
	_, err := unix.Seek(fd, 0, io.SeekStart)
	check(t, err)
	return fd
}

func TestAListingThatLeavesTheCacheGoesOnWhereItWas(t *testing.T) {
	t.Parallel()
	c := datatest.New(t, 3, datatest.LongLeases())
	n, far := mountCounted(t, c.Client(1)), mount(t, c, 2)
	var names []string
	for i := range 30 { // one READDIR, so that no drop interrupts the filling of the cache
		names = append(names, fmt.Sprintf("%02d", i))
		check(t, makeEmpty(far+"/"+names[i]))
	}
	fd, other := n.openCached(t, n.data), open(t, n.data, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	buf := make([]byte, 300)
	size, err := unix.Getdents(fd, buf)
	check(t, err)
	_, _, got := unix.ParseDirent(buf[:size], -1, nil)
	for _, name := range got {
		check(t, os.Remove(far+"/"+name))
	}
	if first := direntsFrom(t, other, 2, 5000)[0].name; first != names[len(got)] { // after "." and ".."
		t.Errorf("a seek found the removed name %s", first)
	}
	wantListing(t, entries(other), strings.Join(names[len(got):], " "))
	at, err := unix.Seek(fd, 0, io.SeekCurrent)
	check(t, err)
	for _, e := range direntsFrom(t, fd, at, 100) {
		got = append(got, e.name)
	}
	if !slices.Equal(got, names) {
		t.Errorf("listed %d names, want each of %d once", len(got), len(names))
	}
}

// Only a READDIR is checked against the policy, and only a READDIR makes seekdir independent of the lease.
func TestADescriptorThatStaysOpenLeavesTheCacheForGood(t *testing.T) {
	t.Parallel()
	c := datatest.New(t, 3, datatest.LongLeases())
	n := mountCounted(t, c.Client(1))
	check(t, makeEmpty(n.data+"/f"))
	fd := n.openCached(t, n.data)
	asks := func() error {
		wantListing(t, listed(n.data), "f") // this must not fill the cache for fd
		before := n.readDirs.Load()
		if wantListing(t, entries(fd), "f"); n.readDirs.Load() == before {
			return errors.New("listed from the cache")
		}
		return nil
	}
	eventually(t, asks)
	for range 3 {
		check(t, asks())
	}
}

func TestATaskListsNothingThatAKilledDaemonLeftInTheCache(t *testing.T) {
	t.Parallel()
	c := datatest.New(t, 3, datatest.LongLeases())
	n, far := mountCounted(t, c.Client(1)), mount(t, c, 2)
	task := n.task(t, nil)
	check(t, errors.Join(makeEmpty(far+"/old"), backdate(far)))
	dir := n.openCached(t, task.data)
	n.dead.Store(true)
	task.served.Close()
	time.Sleep(200 * time.Millisecond) // its leases would outlast the cached attributes
	task.serve(t, mountCounted(t, c.Client(3)), nil)
	check(t, errors.Join(os.Remove(far+"/old"), backdate(far)))
	wantListing(t, entries(dir), "")
	eventually(t, func() error {
		var st unix.Stat_t
		if err := unix.Fstat(dir, &st); err != nil || st.Mtim.Nsec != 0 {
			return fmt.Errorf("mtime %v (%v)", st.Mtim, err)
		}
		return nil
	})
	wantListing(t, entries(dir), "")
	for _, name := range []string{"a", "b"} { // nor does the handle fill the cache again
		check(t, errors.Join(makeEmpty(far+"/"+name), backdate(far)))
		wantListing(t, entries(dir), name)
		check(t, os.Remove(far+"/"+name))
	}
}

// A drop of pages makes the kernel discard the attributes that are in flight, and check permissions with its old ones.
func TestDroppingAListingHidesNoChmod(t *testing.T) {
	t.Parallel()
	c := datatest.New(t, 3, datatest.LongLeases())
	n, far := mountCounted(t, c.Client(1)), mount(t, c, 2)
	task := n.task(t, nil)
	for _, crash := range []bool{false, true} {
		name := fmt.Sprint("/", crash)
		check(t, os.Mkdir(far+name, 0o755))
		dir := n.openCached(t, task.data+name)
		if crash {
			task.served.Close()
			task.serve(t, n, nil)
		}
		check(t, os.Chmod(far+name, 0o700))
		search := func() error { return unix.Fstatat(dir, ".", new(unix.Stat_t), 0) }
		wantErr(t, asUser(1001, nil, search), unix.EACCES)
	}
}
