package datafs_test

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
)

func wantListing(t *testing.T, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("listed %q, want %q", got, want)
	}
}

func TestCachedAbsentNamesAndListingsGoWithEachChange(t *testing.T) {
	t.Parallel() // it mostly waits
	c := datatest.New(t, 3, datatest.LongLeases())
	n, far := mountCounted(t, c.Client(1)), mount(t, c, 2)
	mounts := map[string]string{"mount": n.data, "task": n.task(t, nil).data, "node": far}
	changes := []struct {
		name, want string
		do         func(old, path string) error
	}{
		{"create", "new old", func(_, path string) error { return makeEmpty(path) }},
		{"mkdir", "new old", func(_, path string) error { return unix.Mkdir(path, 0o755) }},
		{"link", "new old", unix.Link},
		{"rename", "new", unix.Rename},
	}
	for i := range 2 * len(mounts) * len(changes) { // beforehand, or the root would be blocked
		dir := fmt.Sprint(far, "/", i)
		check(t, errors.Join(os.Mkdir(dir, 0o755), makeEmpty(dir+"/old"), backdate(dir)))
	}
	used := 0
	for _, observer := range []string{"mount", "task"} {
		for changer := range mounts {
			for _, change := range changes {
				here, there := fmt.Sprint(mounts[observer], "/", used), fmt.Sprint(mounts[changer], "/", used)
				used++
				t.Run(change.name+" by "+changer+" seen by "+observer, func(t *testing.T) {
					fd := n.openCached(t, here)
					n.costs(t, 0, func() { wantErr(t, lstatErr(here+"/new"), unix.ENOENT) })
					check(t, errors.Join(change.do(there+"/old", there+"/new"), backdate(there)))
					check(t, lstatErr(here+"/new"))
					wantListing(t, entries(fd), change.want)
					wantListing(t, listed(here), change.want)
					check(t, errors.Join(unix.Rename(there+"/new", there+"/next"), backdate(there)))
					wantListing(t, entries(fd), strings.Replace(change.want, "new", "next", 1))
				})
			}
		}
	}
}

func TestOwnChangesKeepTheDirectoryCached(t *testing.T) {
	t.Parallel()
	runtime.LockOSThread() // an answer counts as taken in when its thread is heard again
	defer runtime.UnlockOSThread()
	c := datatest.New(t, 3, datatest.LongLeases())
	n := mountCounted(t, c.Client(1))
	made := uint64(0)
	mkdir := func() { made++; check(t, unix.Mkdir(fmt.Sprint(n.data, "/", made), 0o755)) }
	n.costs(t, 2, mkdir) // a LOOKUP, and on older kernels a GETATTR
	for _, mask := range []int{unix.STATX_NLINK, unix.STATX_MTIME, unix.STATX_CTIME} {
		var before, after unix.Statx_t
		n.costs(t, 0, func() { check(t, unix.Statx(unix.AT_FDCWD, n.data, 0, mask, &before)) })
		mkdir()
		check(t, unix.Statx(unix.AT_FDCWD, n.data, 0, mask, &after))
		if after.Nlink != before.Nlink+1 || after.Mtime == before.Mtime || after.Ctime == before.Ctime {
			t.Errorf("mask %#x: got %+v after a mkdir, and %+v before", mask, after, before)
		}
	}
}

func TestATaskSeesChangesFromWhileItHadNoDaemon(t *testing.T) {
	t.Parallel()
	c := datatest.New(t, 3, datatest.LongLeases())
	n, far := mountCounted(t, c.Client(1)), mount(t, c, 2)
	task := n.task(t, nil)
	check(t, errors.Join(makeEmpty(far+"/old"), makeEmpty(far+"/kept"), backdate(far)))
	kept := open(t, task.data+"/kept", unix.O_PATH|unix.O_CLOEXEC, 0)
	var st unix.Stat_t
	look := func() { sight(task.data + "/old"); sight(task.data + "/new"); check(t, unix.Fstat(kept, &st)) }
	dir := n.openCached(t, task.data)
	n.costs(t, 0, look)

	left := task.served.Close()
	err := errors.Join(os.Rename(far+"/old", far+"/new"), os.Chmod(far+"/kept", 0o600), backdate(far))
	next := mountCounted(t, c.Client(3))
	task.serve(t, next, left)
	check(t, err)
	var calls sync.WaitGroup // at once, since the first to wait would outlast what is cached for the others
	var found, gone error
	calls.Go(func() { found = lstatErr(task.data + "/new") })
	calls.Go(func() { gone = lstatErr(task.data + "/old") })
	err = unix.Fstat(kept, &st)
	calls.Wait()
	if err != nil || st.Mode&0o777 != 0o600 || found != nil || gone != unix.ENOENT {
		t.Errorf("mode %o (%v), new name: %v, old name: %v", st.Mode, err, found, gone)
	}
	wantListing(t, entries(dir), "kept new")
	wantListing(t, listed(task.data), "kept new")
	next.costs(t, 0, look)
}

func TestGrantsFollowRenamesOfCachedDirectories(t *testing.T) {
	t.Parallel()
	c := datatest.New(t, 3, datatest.LongLeases())
	n, far := mountCounted(t, c.Client(1)), mount(t, c, 2)
	check(t, errors.Join(os.MkdirAll(far+"/p/in/d/e", 0o755), os.Mkdir(far+"/p/out", 0o755)))
	p := n.task(t, map[string]bool{"data/p/in": false, "data/p/out": true, "data/p/late": true}).data + "/p"
	const walk = 3 // the daemon's own lookups of data, p and the grant

	n.costs(t, walk, func() { wantErr(t, lstatErr(p+"/in/d/e/f"), unix.ENOENT) })
	wantErr(t, makeEmpty(p+"/in/d/e/f"), unix.EROFS)
	check(t, os.Rename(far+"/p/in/d", far+"/p/out/d"))
	check(t, makeEmpty(p+"/out/d/e/f"))

	n.costs(t, 2*walk, func() {
		check(t, lstatErr(p+"/out/d"))
		wantErr(t, lstatErr(p+"/late"), unix.ENOENT)
	})
	check(t, os.Rename(far+"/p/out", far+"/p/late"))
	wantErr(t, lstatErr(p+"/out"), unix.ENOENT)
	check(t, lstatErr(p+"/late/d"))
}

func TestALookupThatWaitedForAGrantIsNotCached(t *testing.T) {
	t.Parallel()
	c := datatest.New(t, 3, datatest.LongLeases())
	n, far := mountCounted(t, c.Client(1)), mount(t, c, 2)
	check(t, errors.Join(os.MkdirAll(far+"/in/d", 0o755), os.Mkdir(far+"/out", 0o755)))
	p := n.task(t, map[string]bool{"data/in": false, "data/out": true}).data
	n.costs(t, 2, func() { check(t, lstatErr(p+"/in/d")) })
	check(t, os.Rename(far+"/in/d", far+"/out/d"))
	check(t, lstatErr(p+"/out/d"))
	check(t, os.Rename(far+"/out/d", far+"/out/e"))
	wantErr(t, lstatErr(p+"/out/d"), unix.ENOENT)
}

// Each mount creates numbered names in one directory, while all of them look for the next ones.
func TestNamesAppearWhileAllLookForThem(t *testing.T) {
	c := datatest.New(t, 3, datatest.LongLeases())
	n := mountCounted(t, c.Client(1))
	mounts := []string{n.data, n.task(t, nil).data, mount(t, c, 2)}
	rounds := 3
	if os.Getenv("DC_LONG") != "" {
		rounds = 150
	}
	for round := 0; round < rounds && !t.Failed(); round++ {
		dir := fmt.Sprint("/", round)
		check(t, os.Mkdir(n.data+dir, 0o755))
		var made [3]atomic.Int64
		var done atomic.Bool
		var watchers, makers sync.WaitGroup
		for i := range 2 * len(mounts) {
			watchers.Go(func() { watchNames(t, mounts[i/2]+dir, made[:], &done) })
		}
		for i, mount := range mounts {
			makers.Go(func() {
				time.Sleep(time.Duration(10+(i+round)%3*(round%4)*15) * time.Millisecond) // each is first in turn
				for range 5 {
					name := fmt.Sprint(mount, dir, "/", i, "-", made[i].Load()+1)
					if err := errors.Join(makeEmpty(name), backdate(mount+dir)); err != nil {
						t.Error(err)
					}
					made[i].Add(1)
				}
			})
		}
		makers.Wait()
		done.Store(true)
		watchers.Wait()
	}
}

func watchNames(t *testing.T, dir string, made []atomic.Int64, done *atomic.Bool) {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Error(err)
		return
	}
	defer unix.Close(fd)
	for i := 0; !done.Load() && !t.Failed(); i = (i + 1) % len(made) {
		last := made[i].Load()
		name := fmt.Sprint(i, "-", last)
		err, again, fresh := lstatErr(dir+"/"+name), entries(fd), listed(dir)
		if last > 0 && (err != nil || strings.Count(again, name) != 1 || strings.Count(fresh, name) != 1) {
			t.Errorf("%s/%s was made: lstat: %v, listed again: %q, listed: %q", dir, name, err, again, fresh)
		}
		sight(fmt.Sprint(dir, "/", i, "-", last+1))
	}
}
