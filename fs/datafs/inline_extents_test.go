package datafs_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// overwriteUntil overwrites a part of a new file and syncs it, until the commit of that pleases. It then compares the
// file on two nodes, and a copy of it.
func overwriteUntil(t *testing.T, c *datatest.Cluster, service *watchedCommits, pleases func(file.Location) bool) {
	a, b := mountOf(t, service, 1), mount(t, c, 2)
	want := []byte(pattern(100_000))
	check(t, os.WriteFile(a+"/f", want, 0o644))
	fd, round := open(t, a+"/f", unix.O_RDWR, 0), 0
	eventually(t, func() error {
		round++
		service.take()
		p := bytes.Repeat([]byte{byte(round)}, dc.InlineFileBytes+1)
		_, err := unix.Pwrite(fd, p, 5000)
		check(t, err)
		check(t, unix.Fdatasync(fd))
		copy(want[5000:], p)
		if commits := service.take(); len(commits) != 1 || !pleases(commits[0].Blocks[0]) {
			return fmt.Errorf("%d commits, and not the one that is wanted", len(commits))
		}
		return nil
	})
	from, to := open(t, b+"/f", unix.O_RDONLY, 0), open(t, b+"/copy", unix.O_CREAT|unix.O_WRONLY, 0o644)
	for n, err := 1, error(nil); n > 0; check(t, err) {
		n, err = unix.CopyFileRange(from, nil, to, nil, len(want), 0)
	}
	for _, name := range []string{a + "/f", b + "/f", b + "/copy"} {
		if got, err := os.ReadFile(name); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s has other bytes than were written: %v", name, err)
		}
	}
}

func TestASmallOverwriteTravelsInItsCommit(t *testing.T) { // not parallel: a fork's close would publish
	c := datatest.New(t, 3)
	overwriteUntil(t, c, &watchedCommits{Data: c.Client(1)}, func(l file.Location) bool { return len(l.Inline) > 0 })
}

func TestAPageOfALargeFileIsNotOfferedToItsInode(t *testing.T) { // not parallel, likewise
	service := &watchedCommits{Data: datatest.New(t, 3).Client(1)}
	name := mountOf(t, service, 1) + "/f"
	check(t, os.WriteFile(name, []byte(pattern(100_000)), 0o644))
	fd := open(t, name, unix.O_RDWR, 0)
	eventually(t, func() error { // a new leader refuses inline extents at first
		service.take()
		_, err := unix.Pwrite(fd, []byte(pattern(4096)), 8192)
		check(t, err)
		check(t, unix.Fdatasync(fd))
		if commits := service.take(); len(commits) != 1 || len(commits[0].Pieces) != 1 {
			return fmt.Errorf("%d commits, and not one with an extent", len(commits))
		}
		return nil
	})
}

func TestARefusedInlineExtentGoesToDiskAsABlock(t *testing.T) { // not parallel, likewise
	var asked atomic.Bool
	c := datatest.New(t, 3, datatest.Through(func(
		ctx context.Context, q any, deliver func(context.Context) error,
	) error {
		if commit, ok := q.(*dcpb.DataCommitRequest); ok && len(commit.Pieces) > 0 && len(commit.Pieces[0].Inline) > 0 {
			asked.Store(true)
			return dc.Errorf(dc.Unsupported, "", "", "the group takes none")
		}
		return deliver(ctx)
	}))
	overwriteUntil(t, c, &watchedCommits{Data: c.Client(1)}, func(l file.Location) bool {
		return asked.Load() && l.Durable && len(l.Nodes) > 1
	})
}
