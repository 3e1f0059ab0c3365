package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/crashtest"
	"missingos/srv/data/datatest"
	"missingos/srv/data/writeback"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func TestWriteBackPromises(t *testing.T) { inWriteBackTrees(t, writeBackTests) }

// inWriteBackTrees runs each test in a new tree with write-back, which node a has to use.
func inWriteBackTrees(t *testing.T, tests []syscallTest) {
	a, b := twoMounts(t)
	for i, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if tt.root && os.Geteuid() != 0 {
				t.Skip("only root can do this")
			}
			dir := fmt.Sprint("/", i)
			check(t, os.Mkdir(a+dir, 0o755))
			a, b := writeBackTree(t, a+dir, b+dir)
			tt.run(t, a, b)
		})
	}
}

// wantSynchronous makes changes in dir, none of which may be answered from memory.
func wantSynchronous(t *testing.T, dir string) {
	t.Helper()
	before := crashtest.Count(t, dir).Changes
	write(t, dir+"/f", "synchronous")
	check(t, errors.Join(os.Mkdir(dir+"/new", 0o755), os.Remove(dir+"/new")))
	if now := crashtest.Count(t, dir); now.Changes != before || now.Pending > 0 {
		t.Errorf("%s: %d changes were deferred, and %d are pending", dir, now.Changes-before, now.Pending)
	}
}

var writeBackTests = []syscallTest{
	{"O_EXCL has one winner", false, func(t *testing.T, a, b string) {
		const flags = unix.O_CREAT | unix.O_EXCL | unix.O_WRONLY | unix.O_CLOEXEC
		for round := range sized(10, 100) {
			dir := fmt.Sprint("/", round)
			check(t, os.Mkdir(a+dir, 0o755))
			dirs := []int{open(t, a+dir, unix.O_PATH, 0), open(t, b+dir, unix.O_PATH, 0)}
			wantErr(t, unix.Access(b+dir+"/0", unix.F_OK), unix.ENOENT)
			var errs [10][2]error
			var racing sync.WaitGroup
			for node, dir := range dirs {
				racing.Go(func() {
					for i := range errs {
						fd, err := unix.Openat(dir, fmt.Sprint(i), flags, 0o644)
						if errs[i][node] = err; err == nil {
							errs[i][node] = errors.Join(pwrite(fd, fmt.Sprint(node), 0), unix.Close(fd))
						}
					}
				})
			}
			racing.Wait()
			for i, got := range errs {
				winner, ok := map[[2]error]string{{nil, unix.EEXIST}: "0", {unix.EEXIST, nil}: "1"}[got]
				if !ok {
					t.Fatalf("%s/%d: the nodes got %v", dir, i, got)
				}
				wantContent(t, fmt.Sprint(a, dir, "/", i), winner)
				wantContent(t, fmt.Sprint(b, dir, "/", i), winner)
			}
		}
	}},
	{"the first look sees writes to an open file", false, func(t *testing.T, a, b string) {
		put(t, open(t, a+"/f", unix.O_CREAT|unix.O_WRONLY, 0o644), "not closed")
		wantContent(t, b+"/f", "not closed")
	}},
	{"a directory that has a deferred file is not empty", false, func(t *testing.T, a, b string) {
		check(t, os.Mkdir(b+"/d", 0o755))
		crashtest.SetWriteBack(t, b+"/d", "on")
		list(t, b+"/d")
		write(t, a+"/d/f", "kept")
		wantErr(t, unix.Rmdir(b+"/d"), unix.ENOTEMPTY)
	}},
	{"another node turns it off", false, func(t *testing.T, a, b string) {
		check(t, os.MkdirAll(a+"/d/e", 0o755))
		list(t, b)
		write(t, a+"/d/e/f", "deferred")
		crashtest.SetWriteBack(t, b, "off")
		wantSynchronous(t, a+"/d/e")
	}},
	{"it ends at the edges of the tree", false, func(t *testing.T, a, _ string) {
		check(t, errors.Join(os.Mkdir(a+"/off", 0o755), os.Mkdir(a+"/moved", 0o755)))
		crashtest.SetWriteBack(t, a+"/off", "off")
		write(t, a+"/moved/f", "deferred")
		check(t, os.Rename(a+"/moved", a+"-moved"))
		for _, dir := range []string{a + "/off", a + "-moved", a + "/.."} {
			wantSynchronous(t, dir)
		}
	}},
	{"each change is its own user's", true, func(t *testing.T, a, b string) {
		check(t, errors.Join(os.Mkdir(a+"/d", 0o755), os.Chown(a+"/d", 0, 50), unix.Chmod(a+"/d", 0o3770)))
		defer crashtest.WantWriteBack(t, a)()
		member := func(uid int, do func() error) error { return asUser(uid, []int{50}, do) }
		create := func(name string) func() error {
			return func() error { return os.WriteFile(a+"/d/"+name, []byte(name), 0o400) }
		}
		check(t, errors.Join(member(1001, create("1001")), member(1002, create("1002"))))
		wantErr(t, asUser(1003, nil, create("1003")), unix.EACCES)
		wantErr(t, member(1002, func() error { return tryOpen(a+"/d/1001", unix.O_RDONLY) }), unix.EACCES)
		wantErr(t, member(1002, func() error { return unix.Unlink(a + "/d/1001") }), unix.EPERM)
		wantErr(t, member(1002, func() error { return os.Chmod(a+"/d/1001", 0o666) }), unix.EPERM)
		configure := func() error { return os.WriteFile(a+"/d/.dc/ctl", []byte("writeback off\n"), 0) }
		wantErr(t, member(1002, configure), os.ErrPermission)
		for _, uid := range []uint32{1001, 1002} {
			path := fmt.Sprint(b, "/d/", uid)
			if st := stat(t, path); st.Uid != uid || st.Gid != 50 || st.Mode&0o7777 != 0o400 {
				t.Errorf("%s: %s", path, statText(&st, nil))
			}
			wantContent(t, path, fmt.Sprint(uid))
		}
	}},
	{"another node's chmod stops later changes and keeps earlier ones", true, func(t *testing.T, a, b string) {
		check(t, os.Chmod(a, 0o777))
		check(t, asUser(1001, nil, func() error { return os.WriteFile(a+"/early", []byte("kept"), 0o644) }))
		check(t, os.Chmod(b, 0o755))
		wantErr(t, asUser(1001, nil, func() error { return os.Mkdir(a+"/late", 0o755) }), unix.EACCES)
		wantContent(t, b+"/early", "kept")
	}},
}

// Workloads of two nodes run side by side. Each one's check recalls its node's delegation in the middle of the others.
func TestWriteBackAmongRecalls(t *testing.T) {
	for _, groups := range []int{1, 3} {
		t.Run(fmt.Sprint(groups, " groups"), func(t *testing.T) {
			a, b := two(t, datatest.Groups(groups), datatest.LongLeases())
			defer crashtest.WantWriteBack(t, a)()
			mounts := []string{a, b}
			var running sync.WaitGroup
			defer running.Wait()
			turns := make(chan struct{}, 6)
			for seed := range sized(3, 50) {
				here, there := fmt.Sprint(mounts[seed%2], "/", seed), fmt.Sprint(mounts[1-seed%2], "/", seed)
				turns <- struct{}{}
				crashtest.Prepare(t, here)
				running.Go(func() {
					defer func() { <-turns }()
					w := crashtest.New(uint64(seed), 50+seed*37%250)
					err := w.Run(t.Context(), here)
					_, first := w.Check(there, w.Done())
					_, own := w.Check(here, w.Done())
					if err := errors.Join(err, first, own); err != nil {
						t.Error(err)
					}
				})
			}
		})
	}
}

func TestWriteBackOnANodeWhoseOwnStoreIsFull(t *testing.T) {
	c := datatest.New(t, 4, datatest.StoreBytesOf(2, 1000))
	a, b := writeBackTree(t, mount(t, c, 2), mount(t, c, 1))
	fd, want := open(t, a+"/f", unix.O_CREAT|unix.O_RDWR|unix.O_APPEND, 0o644), pattern(100_000)
	put(t, fd, want)
	check(t, unix.Fsync(fd))
	wantContent(t, a+"/f", want)
	wantContent(t, b+"/f", want)
}

// One store has much free space, but a block needs two.
func TestWriteBackAcknowledgesNothingThatCannotBeStored(t *testing.T) {
	c := datatest.New(t, 3, datatest.StoreBytesOf(1, 1000), datatest.StoreBytesOf(3, 1000))
	a := mount(t, c, 2)
	crashtest.SetWriteBack(t, a, "on")
	wantErr(t, os.WriteFile(a+"/f", []byte(pattern(100_000)), 0o644), unix.ENOSPC)
	check(t, os.Remove(a+"/f"))
}

// rootIsFirst lets root make each file between the kernel's lookup and its creation.
type rootIsFirst struct{ *writeback.Cache }

func (s rootIsFirst) Make(ctx context.Context, m file.Make) (file.Attr, bool, error) {
	root := dc.WithPrincipal(ctx, dc.Principal{Node: 2, PID: 1})
	if a, _, err := s.Cache.Make(root, file.Make{Dir: m.Dir, Name: m.Name, Mode: file.Regular | 0o600}); err != nil {
		return a, false, err
	}
	return s.Cache.Make(ctx, m)
}

func TestACreationThatFindsAFileChecksItsMode(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs another user")
	}
	a := mountOf(t, rootIsFirst{datatest.New(t, 3).Files(2)}, 2)
	for _, setting := range []string{"off", "on"} {
		crashtest.SetWriteBack(t, a, setting)
		create := func() error { return tryOpen(a+"/"+setting, unix.O_CREAT|unix.O_RDWR) }
		wantErr(t, asUser(1001, nil, create), unix.EACCES)
	}
}
