package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/datafs"
	"missingos/fs/synth"
)

// countedFS counts the FUSE requests that the kernel's cache can save.
type countedFS struct {
	*datafs.FS
	*probe
}

type probe struct {
	requests, readDirs, reads atomic.Int64
	dead                      atomic.Bool // tasks get no notifications
}

func (c countedFS) Attach(in *fuse.InitIn, notify func(uint64, int64, int64) fuse.Status, inherited, crashed bool) {
	c.FS.Attach(in, func(node uint64, off, length int64) fuse.Status {
		if c.dead.Load() {
			return fuse.OK
		}
		return notify(node, off, length)
	}, inherited, crashed)
}

func (c countedFS) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	c.requests.Add(1)
	return c.FS.Lookup(cancel, h, name, out)
}

func (c countedFS) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	c.requests.Add(1)
	return c.FS.GetAttr(cancel, in, out)
}

func (c countedFS) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	c.requests.Add(1)
	c.readDirs.Add(1)
	return c.FS.ReadDir(cancel, in, out)
}

func (c countedFS) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	c.requests.Add(1)
	c.reads.Add(1)
	return c.FS.Read(cancel, in, buf)
}

// A countedNode is a mount of node 1 that can serve tasks. Its connections share one count.
type countedNode struct {
	*fs.Mounted
	probe
	data             string
	files, lastGuest *datafs.FS
}

func mountCounted(t *testing.T, service datafs.Service, options ...func(*datafs.Config)) *countedNode {
	t.Helper()
	needKernelCache(t)
	if _, err := os.Stat("/dev/fuse"); err != nil || os.Geteuid() != 0 {
		t.Skip("the mounts of tasks need FUSE and root")
	}
	door, dir := synth.NewDoor(1, nil), t.TempDir()
	n := &countedNode{data: dir + "/data"}
	files := datafs.Config{Service: service, Path: n.data, Door: door, Node: 1}
	for _, set := range options {
		set(&files)
	}
	data := datafs.New(files)
	n.files = data
	cfg := fs.Config{Mountpoint: dir, Node: 1, Door: door, Data: countedFS{data, &n.probe}, KillPriv: true}
	cfg.Auth, _ = files.Auth.(synth.Auth)
	cfg.DataGuest = func(door *synth.Door, left map[uint64]uint32) (fuse.RawFileSystem, func() map[uint64]uint32) {
		guest, leave := data.Guest(door, left)
		n.lastGuest = guest.(*datafs.FS)
		return countedFS{guest.(*datafs.FS), &n.probe}, leave
	}
	var err error
	n.Mounted, err = fs.Mount(cfg)
	check(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		check(t, errors.Join(n.Unmount(ctx), data.Close(ctx)))
	})
	return n
}

// costs repeats do until it takes at most so many counted requests.
func (n *countedNode) costs(t *testing.T, most int64, do func()) {
	t.Helper()
	eventually(t, func() error {
		do()
		before := n.requests.Load()
		do()
		if got := n.requests.Load() - before; got > most {
			return fmt.Errorf("%d requests, want at most %d", got, most)
		}
		return nil
	})
}

// A taskMount is a connection as the task driver makes it.
type taskMount struct {
	data   string
	device int
	guest  *synth.Guest
	served *fs.Served
	files  *datafs.FS
}

func (n *countedNode) task(t *testing.T, grants map[string]bool) *taskMount {
	t.Helper()
	return n.guest(t, &synth.Guest{Grants: grants})
}

func (n *countedNode) guest(t *testing.T, g *synth.Guest) *taskMount {
	t.Helper()
	m := &taskMount{device: open(t, "/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0), guest: g}
	dir, options := t.TempDir(), "rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions,fd="
	check(t, unix.Mount("dc", dir, "fuse.dc", 0, options+strconv.Itoa(m.device)))
	m.data, g.Root = dir+"/data", dir
	m.serve(t, n, nil)
	refusePolls(t, dir)
	t.Cleanup(func() {
		check(t, unix.Unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH))
		m.served.Close()
	})
	return m
}

// pagingTask gives the data directory of a task whose dropper is running. That thread begins by closing its copies of
// this process's descriptors, and unlike a daemon's those include the writers'. Such a close waits for a change under
// way, which may be waiting for the thread's first drop.
func (n *countedNode) pagingTask(t *testing.T, g *synth.Guest) string {
	t.Helper()
	m := n.guest(t, g)
	m.files.StartDropper()
	return m.data
}

// refusePolls has the kernel send the first POLL of a task's connection, which is refused, so that it sends no other.
// Package os polls in a call that a garbage collection waits for, and that would stop the goroutine that answers it.
func refusePolls(t *testing.T, root string) {
	t.Helper()
	fd := openOnce(t, root+"/.go-fuse-epoll-hack", unix.O_RDONLY) // which go-fuse answers itself
	_, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	_ = unix.Close(fd) // nothing was written
}

func (m *taskMount) serve(t *testing.T, n *countedNode, left []byte) {
	t.Helper()
	served, err := n.Serve(m.device, m.guest, left, func(bool) error { return nil })
	check(t, err)
	m.served, m.files = served, n.lastGuest
}

// listed opens and lists a directory, and gives its names or the error.
func listed(dir string) string {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err.Error()
	}
	defer unix.Close(fd)
	return entries(fd)
}

func makeEmpty(path string) error {
	fd, err := unix.Open(path, unix.O_CREAT|unix.O_WRONLY|unix.O_CLOEXEC, 0o644)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

func lstatErr(path string) error { return unix.Lstat(path, new(unix.Stat_t)) }

// backdate gives a directory the same mtime each time, so that the kernel cannot tell a change by it.
func backdate(dir string) error { return os.Chtimes(dir, time.Unix(5, 0), time.Unix(5, 0)) }
