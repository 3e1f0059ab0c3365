package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/datafs"
	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/synth"
	"missingos/srv/data/datatest"
)

// quietAfter is a little more than a file needs to become quiet.
const quietAfter = 2100 * time.Millisecond

// watchedFS counts the answers about each inode, and the refusals at gates.
type watchedFS struct {
	*datafs.FS
	node *longNode
}

func (w watchedFS) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	st := w.FS.Lookup(cancel, h, name, out)
	w.node.answers(out.NodeId).Add(1)
	if hook := w.node.afterLookup.Load(); hook != nil {
		(*hook)(name)
	}
	return st
}

func (w watchedFS) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	w.node.answers(in.NodeId).Add(1)
	st := w.FS.GetAttr(cancel, in, out)
	if st == fuse.Status(unix.ESTALE) {
		w.node.refusals.Add(1)
	}
	return st
}

// A longNode is a mount of node 2 with long entries, and a task's connection there.
type longNode struct {
	cluster           *datatest.Cluster
	here, task, other string // the roots of /dc/data; other is on node 1

	counts      sync.Map // an *atomic.Int64 by inode
	refusals    atomic.Int64
	afterLookup atomic.Pointer[func(name string)]
}

func (n *longNode) answers(ino uint64) *atomic.Int64 {
	count, _ := n.counts.LoadOrStore(ino, new(atomic.Int64))
	return count.(*atomic.Int64)
}

func mountLong(t *testing.T, enabled bool, set func(*datafs.Config), opts ...datatest.Option) *longNode {
	t.Helper()
	if _, err := os.Stat("/dev/fuse"); err != nil || os.Geteuid() != 0 || !kernelFrom(6, 5) {
		t.Skip("long entries need FUSE, root and Linux 6.5")
	}
	c := datatest.New(t, 3, append(opts, datatest.Leases(2*time.Second))...)
	door, dir := synth.NewDoor(2, nil), t.TempDir()
	n := &longNode{cluster: c, here: dir + "/data", other: mount(t, c, 1)}
	self, err := os.Executable()
	check(t, err)
	config := datafs.Config{Service: c.Files(2), Path: n.here, Door: door, Node: 2, Shim: &[]string{self}}
	if set != nil {
		set(&config)
	}
	data := datafs.New(config)
	table, err := data.KeepLongEntries(t.TempDir()+"/table", enabled)
	check(t, err)
	cfg := fs.Config{
		Mountpoint: dir, Node: 2, Door: door, Data: watchedFS{data, n}, DataControl: data.Control, KillPriv: true,
		DataGuest: func(door *synth.Door, left map[uint64]uint32) (fuse.RawFileSystem, func() map[uint64]uint32) {
			guest, leave := data.Guest(door, left)
			return watchedFS{guest.(*datafs.FS), n}, leave
		},
	}
	m, err := fs.Mount(cfg)
	check(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		check(t, errors.Join(m.Unmount(ctx), data.Close(ctx), table.Close()))
	})

	device, root := open(t, "/dev/fuse", unix.O_RDWR, 0), t.TempDir()
	options := "rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions,fd=" + strconv.Itoa(device)
	check(t, unix.Mount("dc", root, "fuse.dc", 0, options))
	served, err := m.Serve(device, &synth.Guest{Root: root}, nil, func(bool) error { return nil })
	check(t, err)
	t.Cleanup(func() {
		check(t, unix.Unmount(root, unix.MNT_FORCE|unix.MNT_DETACH))
		served.Close()
	})
	refusePolls(t, root)
	n.task = root + "/data"
	return n
}

// asksAgain tells whether the kernel asks for a file once all short entries have expired.
func (n *longNode) asksAgain(t *testing.T, path string) bool {
	t.Helper()
	var st unix.Stat_t
	for range 3 {
		check(t, unix.Lstat(path, &st))
	}
	before := n.answers(st.Ino).Load()
	time.Sleep(kernelcache.KeptFor * 3 / 2)
	check(t, unix.Lstat(path, &st))
	return n.answers(st.Ino).Load() != before
}

// keep returns when the kernel has long entries of some files.
func (n *longNode) keep(t *testing.T, paths ...string) {
	t.Helper()
	for _, path := range paths {
		check(t, lstatErr(path))
	}
	for _, path := range paths {
		eventually(t, func() error {
			if n.asksAgain(t, path) {
				return fmt.Errorf("the kernel asks again for %s", path)
			}
			return nil
		})
	}
}

func putFile(path, content string) error { return os.WriteFile(path, []byte(content), 0o644) }

func sightOf(fd int) string {
	var st unix.Stat_t
	err := unix.Fstat(fd, &st)
	return statText(&st, err)
}
